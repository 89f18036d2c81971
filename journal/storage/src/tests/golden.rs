//! Tests that the bytes on disk match docs/internals/disk-format.md and do not change.

use super::*;
use format::{
    EDITLOG_HEADER_BYTES, EditlogHeader, Follows, HeaderCopy, Kind, Position, RECORD_HEADER_BYTES,
    RecordHeader,
};
use image::EditlogImage;
use proptest::prelude::*;
use recover::{ValidRecords, walk};
use redoubt_types::{ClusterId, NodeId, ReplId};
use std::fmt::Write;
use vote_and_identity::{IDENTITY_MAGIC, VOTE_MAGIC, decode_identity, encode_identity, encode_vote};

const GENERATION: u64 = 0x1122_3344_5566_7788;

fn header() -> EditlogHeader {
    EditlogHeader {
        editlog: 3,
        generation: GENERATION,
        node: 0xaabb,
        follows: Follows::Seal,
        previous_end: Position::new(2, 9000),
        previous_link: 0xdead_beef,
        durable: Position::new(2, 8936),
        next_index: 42,
        before: Some(HeaderCopy {
            generation: 0x99,
            follows: Follows::Cut,
            previous_end: Position::new(1, 7000),
            previous_link: 0xfeed,
            durable: Position::new(1, 6936),
            next_index: 21,
            crc: 0xbeef,
        }),
    }
}

/// Returns an editlog with one record of each kind. Each record's link is the previous checksum plus `skew`.
fn editlog(skew: u32) -> Vec<u8> {
    let (mut bytes, mut link) = header().encode();
    let mut add = |kind, payload: &[u8], (term, leader, index): (u64, u64, u64)| {
        let at = Position::new(3, bytes.len() as u32);
        let h = RecordHeader {
            kind,
            payload_bytes: payload.len() as u32,
            payload_crc: format::checksum(GENERATION, at, payload),
            id: LogId::new(term, leader, index),
            durable: Position::new(3, EDITLOG_HEADER_BYTES),
            committed_end: 40,
            link: link.wrapping_add(skew),
        };
        let (head, crc) = h.encode(GENERATION, at);
        bytes.extend_from_slice(&head);
        bytes.extend_from_slice(payload);
        bytes.resize(at.offset as usize + h.span() as usize, 0);
        link = crc;
    };
    add(Kind::Log(RecordKind::Blank), b"", (5, 7, 42));
    add(Kind::Log(RecordKind::Normal), b"SET k v", (5, 7, 43));
    add(Kind::Log(RecordKind::Membership), b"three voters", (5, 7, 44));
    add(Kind::Truncate, b"", (0, 0, 44));
    add(Kind::Mark, b"", (0, 0, 0));
    add(Kind::Seal, b"", (4, 0x99, 44));
    bytes
}

fn identity() -> Identity {
    let member = |n: u64| SeedMember {
        node: NodeId::new(n).unwrap(),
        name: format!("journal-{n}"),
        address: format!("10.0.0.{n}:7100"),
    };
    Identity {
        node: NodeId::new(1).unwrap(),
        name: "journal-1".to_owned(),
        cluster: Some(ClusterMembershipSeed {
            cluster: ClusterId::new([0xc1; 16]),
            replid: ReplId::from_random([0xab; 20]),
            members: vec![member(1), member(2)],
        }),
    }
}

/// Formats rows of 16 bytes, and omits rows that are all zeros.
fn dump(name: &str, bytes: &[u8]) -> String {
    let mut out = format!("{name}, {} bytes\n", bytes.len());
    let rows = bytes.chunks(16).enumerate();
    for (i, row) in rows.filter(|(_, row)| row.iter().any(|b| *b != 0)) {
        let hex: Vec<_> = row.iter().map(|b| format!("{b:02x}")).collect();
        writeln!(out, "{:06x}  {}", i * 16, hex.join(" ")).unwrap();
    }
    out
}

#[test]
fn the_encoding_matches_the_golden_file() {
    let vote = vote_for(7, 9, true);
    let vote = slots::encode(&VOTE_MAGIC, 3, &encode_vote(Some(vote)));
    let identity = slots::encode(&IDENTITY_MAGIC, 2, &encode_identity(&identity()));
    let witness = log_end::Witness {
        durable: Position::new(3, 5000),
        header: header(),
    };
    assert_eq!(log_end::Witness::decode(&witness.encode()), Some(witness));
    let second = EditlogHeader {
        editlog: 4,
        ..header()
    };
    let member = |header: EditlogHeader, bytes| merged::Member {
        header,
        header_crc: header.encode().1,
        bytes,
    };
    let merged = merged::MergeTable::new(vec![member(header(), 4600), member(second, 5000)]).unwrap();
    assert_eq!(merged::MergeTable::decode(&merged.encode()), Ok(merged.clone()));
    let from: Vec<_> = merged
        .locations(Path::new(DIR))
        .map(|(_, location)| location.file_offset(0))
        .collect();
    assert_eq!((from, merged.file_bytes()), (vec![4096, 12288], 20480));
    let found = [
        dump("segment", &editlog(0)),
        dump("vote", &vote),
        dump("end", &witness.encode()),
        dump("identity", &identity),
        dump("table of a merged file", &merged.encode()),
    ]
    .join("\n");
    assert_eq!(
        found,
        include_str!("golden.txt"),
        "the format changed: it needs a new version\n{found}"
    );
}

/// No other file has a copy of the last editlog's header until `end` is saved.
#[test]
fn a_header_block_with_any_one_damaged_byte_rebuilds_itself() {
    let (whole, _) = header().encode();
    let damaged = |bytes: &[usize]| {
        let mut block = whole.clone();
        bytes.iter().for_each(|byte| block[*byte] ^= 1);
        EditlogHeader::decode_damaged(&block)
    };
    for byte in 0..whole.len() {
        assert_eq!(damaged(&[byte]), Some(header()), "{byte}");
    }
    assert_eq!(damaged(&[30, 2048]), None, "both copies are damaged");
}

#[test]
fn an_editlog_whose_header_has_no_copies_is_read() {
    // In the current format, a header block holds a second copy of its own fields, at byte 2048. Older files have zeros there, and the
    // block's checksum covers those zeros.
    let node = Node::new(1);
    let storage = node.start();
    drop(storage);
    let path = node.editlog(1);
    let mut bytes = node.bytes(&path);
    let block = &mut bytes[..EDITLOG_HEADER_BYTES as usize];
    block[2048..2180].fill(0);
    let crc = format::seal_block(block);
    let (header, read) = EditlogHeader::decode(block).unwrap();
    assert_eq!(read, crc);
    assert_ne!(header.encode().1, crc, "another block");
    node.files.put(&path, &bytes);
    let storage = node.start();
    fill(&storage, 1, 0, 40, 900);
    let want = read_all(&storage).unwrap();
    drop(storage);
    assert!(node.files.contents(&node.editlog(2)).is_some());
    let (storage, recovered) = node.open().unwrap();
    assert_eq!(recovered.truncated_bytes, 0);
    assert!(read_all(&storage).unwrap() == want);
    // After a merge, the merged file's table holds the header's fields. But a header block in the older format can't be rebuilt from those
    // fields, so damage to that block is an error.
    assert!(merge_all(&storage) > 0);
    drop(storage);
    let location = node.location(1);
    node.files.flip_bit(&location.path, location.file_offset(30), 1);
    assert!(matches!(node.open(), Err(OpenError::Rot { .. })));
    node.files.flip_bit(&location.path, location.file_offset(30), 1);
    assert!(read_all(&node.start()).unwrap() == want);
}

/// Returns an editlog's header and the result of reading its records.
fn walked(bytes: &[u8]) -> (EditlogHeader, ValidRecords) {
    let (header, crc) = EditlogHeader::decode(&bytes[..EDITLOG_HEADER_BYTES as usize]).unwrap();
    let image = EditlogImage::new(&header, crc, bytes);
    let (before, patches) = (index::LogIndex::default(), patch::Patches::default());
    let walked = walk(&image, &before, None, &patches).unwrap();
    (header, walked)
}

#[test]
fn the_golden_format_is_read() {
    let bytes = editlog(0);
    let (read, walked) = walked(&bytes);
    assert_eq!(read, header());
    assert_eq!(walked.end.offset as usize, bytes.len());
    assert_eq!(walked.sealed.unwrap().next_editlog, 4);
    assert_eq!((walked.log.ids.first_index(), walked.log.ids.end), (Some(42), 44));
    assert_eq!(
        (walked.log.removes_from, walked.log.committed_end),
        (Some(44), 40)
    );
    let payload = encode_identity(&identity());
    assert_eq!(decode_identity(&payload), Some(identity()));
    for cut in 0..payload.len() {
        assert_eq!(decode_identity(&payload[..cut]), None);
    }
}

#[test]
fn a_record_with_a_wrong_link_is_not_read() {
    let bytes = editlog(1);
    let (_, walked) = walked(&bytes);
    assert_eq!(walked.end.offset, EDITLOG_HEADER_BYTES);
}

proptest! {
    #[test]
    fn a_record_is_valid_only_at_its_own_position(
        payload in prop::collection::vec(any::<u8>(), 0..200),
        id in any::<(u64, u64, u64)>(),
        generation in any::<u64>(),
        other in any::<u64>(),
        place in any::<(u32, u32)>(),
        flip in any::<prop::sample::Index>(),
        bit in 0u8..8,
    ) {
        let ((term, leader, index), (editlog, offset)) = (id, place);
        let at = Position { editlog, offset };
        let header = RecordHeader {
            kind: Kind::Log(RecordKind::Normal),
            payload_bytes: payload.len() as u32,
            payload_crc: format::checksum(generation, at, &payload),
            id: LogId::new(term, leader, index),
            durable: Position { editlog, offset: 0 },
            committed_end: index,
            link: 7,
        };
        let (mut bytes, crc) = header.encode(generation, at);
        prop_assert_eq!(RecordHeader::decode(&bytes, generation, at), Some((header, crc)));
        prop_assert!(header.matches_payload(&payload, generation, at));
        prop_assert_eq!(Position::from_u64(at.to_u64()), at);
        let elsewhere = Position { offset: offset ^ 8, ..at };
        prop_assert_eq!(RecordHeader::decode(&bytes, generation, elsewhere), None);
        if other != generation {
            prop_assert_eq!(RecordHeader::decode(&bytes, other, at), None);
        }
        bytes[flip.index(RECORD_HEADER_BYTES as usize)] ^= 1 << bit;
        prop_assert_eq!(RecordHeader::decode(&bytes, generation, at), None);
    }

    #[test]
    fn any_bytes_are_decoded_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..5000)) {
        let at = Position { editlog: 1, offset: 4096 };
        prop_assert_eq!(RecordHeader::decode(&bytes, 1, at), None);
        prop_assert!(EditlogHeader::decode(&bytes).is_err());
        decode_identity(&bytes);
        prop_assert_eq!(summary::Summary::decode(&bytes, header().editlog, header().generation), None);
    }
}
