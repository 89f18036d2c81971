use super::*;
use crate::tests::{base, entries, gathered};
use proptest::prelude::*;

fn concat_parts(parts: &[Bytes]) -> Bytes {
    parts.concat().into()
}

fn object(seed: &[(u8, u16)]) -> (Span, Vec<v1::TailEntry>, Bytes) {
    let (span, sealed) = gathered(&entries(seed));
    let object = concat_parts(&seal_span(&span, &Extras::default(), sealed));
    let entries = open_span(&object).unwrap().entries;
    (span, entries, object)
}

fn payloads(entries: &[v1::TailEntry]) -> Vec<u8> {
    let payload = |e: &v1::TailEntry| e.entry.as_ref().unwrap().payload.to_vec();
    entries.iter().flat_map(payload).collect()
}

fn transaction_seeds() -> impl Strategy<Value = Vec<(u8, u16)>> {
    prop::collection::vec((any::<u8>(), 0u16..400), 1..12)
}

proptest! {
    #[test]
    fn a_span_survives_a_round_trip(seed in transaction_seeds()) {
        let (span, entries, object) = object(&seed);
        let read = open_span(&object).unwrap();
        prop_assert_eq!(&read.span, &span);
        prop_assert_eq!(decode_span_header(&object).unwrap(), span);
        let written: Vec<u8> = crate::tests::entries(&seed).iter().flat_map(|e| e.bytes.to_vec()).collect();
        prop_assert_eq!(payloads(&entries), written);
    }

    #[test]
    fn damage_of_any_bit_is_found(seed in transaction_seeds(), at in any::<prop::sample::Index>(), bit in 0u8..8) {
        let (_, _, object) = object(&seed);
        let mut damaged = object.to_vec();
        damaged[at.index(object.len())] ^= 1 << bit;
        prop_assert!(open_span(&damaged.into()).is_err());
    }

    #[test]
    fn a_truncated_or_extended_object_is_rejected(seed in transaction_seeds(), len in any::<prop::sample::Index>()) {
        let (span, _, object) = object(&seed);
        let len = len.index(object.len());
        prop_assert!(open_span(&object.slice(..len)).is_err());
        // The header can be decoded alone. If it is cut short, the error says how many bytes are needed.
        match decode_span_header(&object[..len]) {
            Ok(read) => prop_assert_eq!(read, span),
            Err(FormatError::Short { len: available, wanted }) => prop_assert!(available == len && wanted > len),
            Err(e) => prop_assert!(false, "{}", e),
        }
        prop_assert!(open_span(&[object.as_ref(), b"x"].concat().into()).is_err());
    }

    #[test]
    fn a_manifest_survives_a_round_trip_and_detects_damage(at in any::<prop::sample::Index>(), bit in 0u8..8) {
        let object = concat_parts(&seal_base(&base(77)));
        prop_assert_eq!(open_base(&object), Ok(base(77)));
        let mut damaged = object.to_vec();
        damaged[at.index(object.len())] ^= 1 << bit;
        prop_assert!(open_base(&damaged.into()).is_err());
    }
}

#[test]
fn a_wrong_kind_or_version_has_its_own_error() {
    let manifest = concat_parts(&seal_base(&base(77)));
    assert!(matches!(open_span(&manifest), Err(FormatError::Foreign)));
    let mut newer = manifest.to_vec();
    newer[8] = 2;
    assert_eq!(open_base(&newer.into()), Err(FormatError::Version(2)));
}

/// Every later version must read existing archives. The expected bytes follow the table in the documentation.
#[test]
fn the_encoding_matches_the_documentation() {
    let object = concat_parts(&seal_base(&base(77)));
    let message = redoubt_proto::base(&base(77)).encode_to_vec();
    let mut expected = b"redoubtB\x01\0\0\0".to_vec();
    expected.extend((message.len() as u32).to_le_bytes());
    expected.extend(&message);
    expected.extend(payload_crc(&expected).to_le_bytes());
    expected.extend(redoubt_types::Chain::EMPTY.extend(&expected).get().to_le_bytes());
    assert_eq!(object, expected);
}

/// Existing archives hold objects in the first version of the format, so that version must stay readable.
#[test]
fn objects_of_the_first_version_are_readable() {
    let golden = |name: &str| -> Bytes {
        let lines = include_str!("golden.txt").lines();
        let lines = lines.skip_while(|line| *line != name);
        let digits: String = lines.skip(1).take_while(|line| line.len() > 4).collect();
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
        (0..digits.len()).step_by(2).map(byte).collect()
    };
    let StreamChunk { span, shard, entries } = open_span(&golden("span")).unwrap();
    assert_eq!(shard, None);
    assert_eq!(span.start, crate::Place::BEGINNING);
    assert_eq!((span.end.at.get(), span.end.groups), (143, 4));
    assert!(span.pieces.is_empty() && span.session.is_some());
    let stream = payloads(&entries);
    assert!(stream.starts_with(b"*2\r\n$6\r\nSELECT\r\n") && stream.len() == 143);
    let base = open_base(&golden("base")).unwrap();
    assert_eq!(
        (base.at().get(), base.keys, &*base.server),
        (60_002_396, 62, "redis 7.0.15")
    );
}
