//! Reads vector sets (Redis 8.0 and later), which belong to a module that ships with the server.
//!
//! The digest covers the dimension, the quantization, the maximum links per node and the projection. It also covers each element's name,
//! stored vector and attributes. It ignores the search graph, because each server chooses the graph's levels, and so its links, at random.
//!
//! The file has, in order:
//! - the dimension, the number of elements, the quantization and links, and flags (1: a projection, 2: attributes);
//! - the projection's input dimension and matrix;
//! - for each element, its name, attributes, vector, and a counted list of numbers.
//!
//! The last number of that list holds the vector's length and range, and the others describe the graph. Only vectors of bytes have a range.
//! For other vectors, that field holds whatever was in the server's memory.

use super::tag;
use crate::digest::{Bag, Digest, Sip};

/// The next expected field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Dimension,
    Elements,
    Shape,
    Flags,
    ProjectedFrom,
    Projection,
    Name,
    Attributes,
    Vector,
    Numbers,
    Number(u64),
}

const PROJECTED: u64 = 1;
const HAS_ATTRIBUTES: u64 = 2;
/// The maximum links per node, if the file gives none.
const LINKS: u64 = 16;
/// The quantization to bytes.
const BYTES: u64 = 1;

/// A vector set that is being read, one number or string at a time.
pub(super) struct VectorSet {
    next: Next,
    flags: u64,
    /// Whether vectors have a range.
    is_ranged: bool,
    left: u64,
    /// The hash of the fields that apply to all elements.
    head: Sip,
    element: Sip,
    elements: Bag,
}

impl VectorSet {
    /// The module's type name and encoding version.
    pub(super) const MODULE: (&str, u64) = ("vectorset", 0);

    pub(super) fn new() -> VectorSet {
        VectorSet {
            next: Next::Dimension,
            flags: 0,
            is_ranged: false,
            left: 0,
            head: Sip::new(tag::VECTORS),
            element: Sip::new(tag::VECTOR),
            elements: Bag::default(),
        }
    }

    /// Consumes a number. Returns `None` if no number is expected.
    pub(super) fn number(&mut self, n: u64) -> Option<()> {
        self.next = match self.next {
            Next::Dimension => {
                self.head.number(n);
                Next::Elements
            }
            Next::Elements => {
                self.left = n;
                Next::Shape
            }
            Next::Shape => {
                let links = match n >> 8 & 0xffff {
                    0 => LINKS,
                    links => links,
                };
                self.is_ranged = n & 0xff == BYTES;
                self.head.number(n & 0xff);
                self.head.number(links);
                Next::Flags
            }
            Next::Flags => {
                self.flags = n;
                self.head.number(n & PROJECTED);
                match n & PROJECTED {
                    0 => Next::Name,
                    _ => Next::ProjectedFrom,
                }
            }
            Next::ProjectedFrom => {
                self.head.number(n);
                Next::Projection
            }
            Next::Numbers => Next::Number(n.checked_sub(1)?),
            Next::Number(0) => {
                self.element
                    .number(if self.is_ranged { n } else { n & 0xffff_ffff });
                self.elements.add(self.element.finish());
                self.element = Sip::new(tag::VECTOR);
                self.left = self.left.checked_sub(1)?;
                Next::Name
            }
            Next::Number(left) => Next::Number(left - 1),
            Next::Projection | Next::Name | Next::Attributes | Next::Vector => return None,
        };
        Some(())
    }

    /// Returns the hash that receives the next string, or `None` if no string is expected.
    pub(super) fn text(&mut self) -> Option<&mut Sip> {
        match self.next {
            Next::Projection => Some(&mut self.head),
            Next::Name | Next::Attributes | Next::Vector => Some(&mut self.element),
            _ => None,
        }
    }

    /// Advances to the next field after a string has ended.
    pub(super) fn text_ended(&mut self) {
        self.next = match self.next {
            Next::Projection => Next::Name,
            Next::Name if self.flags & HAS_ATTRIBUTES == 0 => {
                // Absent attributes equal empty ones.
                self.element.str(b"");
                Next::Vector
            }
            Next::Name => Next::Attributes,
            Next::Attributes => Next::Vector,
            _ => Next::Numbers,
        };
    }

    /// Returns the digest, if the whole set was read.
    pub(super) fn finish(&self) -> Option<Digest> {
        if self.next != Next::Name || self.left > 0 {
            return None;
        }
        let mut sip = self.head.clone();
        self.elements.write_to(&mut sip);
        Some(sip.finish())
    }
}
