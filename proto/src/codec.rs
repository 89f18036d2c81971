//! Encodes and decodes gRPC messages.

use prost::Message;
use std::marker::PhantomData;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic_prost::{ProstCodec, ProstDecoder};

/// A codec like [`ProstCodec`] that reserves space for the whole message before encoding it. Otherwise the buffer grows by doubling, which
/// copies a large message once more.
pub struct PreallocatingCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for PreallocatingCodec<T, U> {
    fn default() -> Self {
        PreallocatingCodec(PhantomData)
    }
}

impl<T, U> Codec for PreallocatingCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = PreallocatingEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        PreallocatingEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstCodec::<T, U>::raw_decoder(BufferSettings::default())
    }
}

/// The encoder of [`PreallocatingCodec`].
pub struct PreallocatingEncoder<T>(PhantomData<T>);

impl<T: Message> Encoder for PreallocatingEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, item: T, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buf.reserve(item.encoded_len());
        item.encode(buf).map_err(|e| Status::internal(e.to_string()))
    }
}
