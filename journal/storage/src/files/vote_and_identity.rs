//! Encodes the vote and the node's identity. Each is stored in a file with two slots (`slots.rs`).

use crate::record::types::{ClusterMembershipSeed, Identity, SeedMember, Vote};
use redoubt_types::{ClusterId, NodeId, ReplId};

/// The name of the identity's file.
pub(crate) const IDENTITY: &str = "identity";
/// The name of the vote's file.
pub(crate) const VOTE: &str = "vote";
/// Magic of the vote file.
pub(crate) const VOTE_MAGIC: [u8; 8] = *b"RDBTVOTE";
/// Magic of the identity file.
pub(crate) const IDENTITY_MAGIC: [u8; 8] = *b"RDBTIDEN";

const VOTE_BYTES: usize = 18;

/// Encodes a vote. A newly formatted directory has the vote `None`.
pub(crate) fn encode_vote(vote: Option<Vote>) -> Vec<u8> {
    let mut b = Vec::with_capacity(VOTE_BYTES);
    let v = vote.unwrap_or(Vote {
        term: 0,
        node: 0,
        committed: false,
    });
    b.push(vote.is_some().into());
    b.push(v.committed.into());
    b.extend_from_slice(&v.term.to_le_bytes());
    b.extend_from_slice(&v.node.to_le_bytes());
    b
}

/// Decodes the output of [`encode_vote`]. The outer `None` means that the bytes are invalid.
pub(crate) fn decode_vote(b: &[u8]) -> Option<Option<Vote>> {
    let mut r = Reader(b);
    let present = r.bool()?;
    let committed = r.bool()?;
    let vote = Vote {
        committed,
        term: r.u64()?,
        node: r.u64()?,
    };
    r.finish(present.then_some(vote))
}

/// Encodes an identity.
pub(crate) fn encode_identity(identity: &Identity) -> Vec<u8> {
    let mut b = Vec::new();
    b.extend_from_slice(&identity.node.get().to_le_bytes());
    put_text(&mut b, &identity.name);
    b.push(identity.cluster.is_some().into());
    if let Some(seed) = &identity.cluster {
        b.extend_from_slice(seed.cluster.as_bytes());
        b.extend_from_slice(seed.replid.as_bytes());
        b.extend_from_slice(&(seed.members.len() as u16).to_le_bytes());
        for m in &seed.members {
            b.extend_from_slice(&m.node.get().to_le_bytes());
            put_text(&mut b, &m.name);
            put_text(&mut b, &m.address);
        }
    }
    b
}

/// Decodes the output of [`encode_identity`].
pub(crate) fn decode_identity(b: &[u8]) -> Option<Identity> {
    let mut r = Reader(b);
    let node = NodeId::new(r.u64()?)?;
    let name = r.text()?;
    let cluster = if r.bool()? { Some(r.seed()?) } else { None };
    r.finish(Identity { node, name, cluster })
}

fn put_text(b: &mut Vec<u8>, s: &str) {
    // The caller has checked that the payload fits in a slot, so no text exceeds 64 KiB.
    b.extend_from_slice(&(s.len() as u16).to_le_bytes());
    b.extend_from_slice(s.as_bytes());
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*head)
    }

    fn u64(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }

    fn bool(&mut self) -> Option<bool> {
        match self.take()? {
            [0] => Some(false),
            [1] => Some(true),
            _ => None,
        }
    }

    fn text(&mut self) -> Option<String> {
        let len = usize::from(u16::from_le_bytes(self.take()?));
        let (head, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        String::from_utf8(head.to_vec()).ok()
    }

    fn seed(&mut self) -> Option<ClusterMembershipSeed> {
        let cluster = ClusterId::new(self.take()?);
        let replid = ReplId::parse(&self.take::<40>()?).ok()?;
        let count = u16::from_le_bytes(self.take()?);
        let mut members = Vec::new();
        for _ in 0..count {
            let node = NodeId::new(self.u64()?)?;
            members.push(SeedMember {
                node,
                name: self.text()?,
                address: self.text()?,
            });
        }
        Some(ClusterMembershipSeed {
            cluster,
            replid,
            members,
        })
    }

    fn finish<T>(self, value: T) -> Option<T> {
        self.0.is_empty().then_some(value)
    }
}
