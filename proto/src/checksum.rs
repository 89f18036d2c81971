//! Protects the messages between nodes with a checksum (H7).
//!
//! A follower that stored a corrupted entry would refuse an append that the other nodes admit. Its journal would then lack acknowledged
//! writes. TCP's checksum misses some corruption, and TLS is optional.
//!
//! A message begins with an extra protobuf field, which holds the CRC-32 of the rest of the message. No schema declares that field. So an
//! earlier version of Redoubt skips the field, and sends its own messages without a checksum.

use prost::Message;
use prost::bytes::{Buf, BufMut, Bytes};
use redoubt_types::payload_crc;
use std::marker::PhantomData;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// The key of field 2047, which has the type `fixed32`.
const KEY: [u8; 2] = [0xfd, 0x7f];
/// The size of the checksum's field.
pub const FIELD_BYTES: usize = KEY.len() + 4;

/// Appends `message` with its checksum to `output`.
pub fn encode(message: &impl Message, output: &mut Vec<u8>) {
    output.put_slice(&KEY);
    output.put_u32_le(0);
    let start = output.len();
    message.encode_raw(output);
    let crc = payload_crc(&output[start..]);
    output[start - 4..start].copy_from_slice(&crc.to_le_bytes());
}

/// Decodes a message, and verifies its checksum if it has one.
///
/// # Errors
/// When the checksum is wrong, or the bytes are not a valid message of the type `M`.
pub fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    let checked = bytes.strip_prefix(&KEY).and_then(<[u8]>::split_first_chunk);
    if checked.is_some_and(|(crc, rest)| u32::from_le_bytes(*crc) != payload_crc(rest)) {
        return Err(Status::data_loss(
            "a message from another node was damaged in transit: it has a wrong checksum",
        ));
    }
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// The gRPC codec of the services between nodes. It is its own encoder and decoder.
#[derive(Default)]
pub(crate) struct ChecksumCodec<T, U>(PhantomData<(T, U)>);

impl<T: Message + 'static, U: Message + Default + 'static> Codec for ChecksumCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        ChecksumCodec(PhantomData)
    }

    fn decoder(&mut self) -> Self {
        ChecksumCodec(PhantomData)
    }
}

impl<T: Message, U> Encoder for ChecksumCodec<T, U> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, output: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let mut bytes = Vec::with_capacity(FIELD_BYTES + message.encoded_len());
        encode(&message, &mut bytes);
        output.put_slice(&bytes);
        Ok(())
    }
}

impl<T, U: Message + Default> Decoder for ChecksumCodec<T, U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        decode(input.copy_to_bytes(input.remaining())).map(Some)
    }
}
