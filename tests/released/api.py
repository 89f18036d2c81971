"""The .proto files as a set of facts. A change is compatible if every released fact is still in the set.

    field redoubt.v1.TailRequest.from = 3 uint64
    value redoubt.v1.Reason.REASON_FENCED = 3
    rpc redoubt.v1.Journal.Tail (TailRequest) returns (stream TailResponse)
"""

import tempfile
from pathlib import Path

from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from grpc_tools import protoc

KINDS = ("message", "field", "enum", "value", "rpc")


def facts(proto_dir):
    """Everything that the wire format or generated code depends on."""
    for file in _compile(proto_dir).file:
        yield from _types(file, file.package, file.message_type, file.enum_type)
        for service in file.service:
            for rpc in service.method:
                takes = "stream " * rpc.client_streaming + _short(file, rpc.input_type)
                gives = "stream " * rpc.server_streaming + _short(file, rpc.output_type)
                yield f"rpc {file.package}.{service.name}.{rpc.name} ({takes}) returns ({gives})"


def breaks(released, proto_dir):
    """Each released fact that no longer holds, with the reason."""
    today = {fact.split()[1]: fact for fact in facts(proto_dir)}
    for fact in released:
        kind, name = fact.split()[:2]
        if kind in KINDS and today.get(name) != fact:
            yield fact, f"it is now: {today[name]}" if name in today else "it was removed or renamed"


def _compile(proto_dir):
    with tempfile.NamedTemporaryFile() as out:
        files = sorted(map(str, Path(proto_dir).rglob("*.proto")))
        if protoc.main(["protoc", f"-I{proto_dir}", f"--descriptor_set_out={out.name}", *files]) != 0:
            raise SystemExit(f"the .proto files in {proto_dir} do not compile")
        return FileDescriptorSet.FromString(out.read())


def _types(file, scope, messages, enums):
    # The file counts too: generated modules are named after it.
    for enum in enums:
        yield f"enum {scope}.{enum.name} in {file.name}"
        for value in enum.value:
            yield f"value {scope}.{enum.name}.{value.name} = {value.number}"
    for message in messages:
        name = f"{scope}.{message.name}"
        yield f"message {name} in {file.name}"
        for field in message.field:
            yield f"field {name}.{field.name} = {field.number} {_field_type(file, message, field)}"
        yield from _types(file, name, message.nested_type, message.enum_type)


def _field_type(file, message, field):
    name = _short(file, field.type_name) or Field.Type.Name(field.type).removeprefix("TYPE_").lower()
    if field.label == Field.LABEL_REPEATED:
        return f"repeated {name}"
    if field.proto3_optional:
        return f"optional {name}"
    if field.HasField("oneof_index"):
        return f"{name} in oneof {message.oneof_decl[field.oneof_index].name}"
    return name


def _short(file, type_name):
    return type_name.removeprefix(f".{file.package}.")
