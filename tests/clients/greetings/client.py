"""Connects with redis-py or valkey-glide. record.py describes the arguments and the steps."""

import asyncio
import sys


def idle() -> None:
    print("connected", flush=True)
    sys.stdin.read()


def redis_py(port: int, login: list[str]) -> None:
    import redis

    user, password, name = login or (None, None, None)
    client = redis.Redis(host="127.0.0.1", port=port, username=user, password=password, client_name=name)
    client.get("key")
    idle()
    client.get("key")


async def valkey_glide(port: int, login: list[str]) -> None:
    import glide

    user, password, name = login or (None, None, None)
    credentials = glide.ServerCredentials(password, user) if login else None
    address = glide.NodeAddress("127.0.0.1", port)
    client = await glide.GlideClient.create(
        glide.GlideClientConfiguration([address], credentials=credentials, client_name=name)
    )
    await client.get("key")
    await asyncio.to_thread(idle)
    await client.get("key")
    await client.close()


if __name__ == "__main__":
    library, port, *login = sys.argv[1:]
    if library == "redis-py":
        redis_py(int(port), login)
    else:
        asyncio.run(valkey_glide(int(port), login))
