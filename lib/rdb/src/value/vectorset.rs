//! Reads vector sets (Redis 8.0 and later), which belong to a module that ships with the server.
//!
//! The digest covers the dimension, the quantization, the maximum links per node and the projection. It also covers each element's name,
//! stored vector and attributes. The digest ignores the search graph. Each server chooses the graph's levels at random, so the graph's
//! links differ between servers.
//!
//! The file has, in order:
//! - the dimension, the number of elements, the quantization and links, and flags (1: a projection, 2: attributes);
//! - the projection's input dimension and matrix;
//! - for each element, its name, attributes, vector, and a list of numbers that is preceded by its length.
//!
//! All numbers of that list except the last describe the graph. The last number holds the vector's length in its low 32 bits, and the
//! vector's range in its high 32 bits. Only vectors that are quantized to bytes have a range. For other vectors, the high bits hold
//! whatever was in the server's memory, so the digest ignores them.

use super::tag;
use crate::digest::{Digest, FieldHasher, UnorderedSum};

/// The next expected field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextField {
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
const DEFAULT_LINKS: u64 = 16;
/// The code for the quantization that stores each component of a vector in one byte.
const BYTE_QUANTIZATION: u64 = 1;

/// A vector set that is being read, one number or string at a time.
pub(super) struct VectorSet {
    next: NextField,
    flags: u64,
    /// Whether vectors have a range.
    is_ranged: bool,
    left: u64,
    /// The hash of the fields that apply to all elements.
    head: FieldHasher,
    element: FieldHasher,
    elements: UnorderedSum,
}

impl VectorSet {
    /// The module's type name and encoding version.
    pub(super) const MODULE: (&str, u64) = ("vectorset", 0);

    pub(super) fn new() -> VectorSet {
        VectorSet {
            next: NextField::Dimension,
            flags: 0,
            is_ranged: false,
            left: 0,
            head: FieldHasher::new(tag::VECTORS),
            element: FieldHasher::new(tag::VECTOR),
            elements: UnorderedSum::default(),
        }
    }

    /// Consumes a number. Returns `None` if no number is expected.
    pub(super) fn number(&mut self, n: u64) -> Option<()> {
        self.next = match self.next {
            NextField::Dimension => {
                self.head.number(n);
                NextField::Elements
            }
            NextField::Elements => {
                self.left = n;
                NextField::Shape
            }
            NextField::Shape => {
                let links = match n >> 8 & 0xffff {
                    0 => DEFAULT_LINKS,
                    links => links,
                };
                self.is_ranged = n & 0xff == BYTE_QUANTIZATION;
                self.head.number(n & 0xff);
                self.head.number(links);
                NextField::Flags
            }
            NextField::Flags => {
                self.flags = n;
                self.head.number(n & PROJECTED);
                match n & PROJECTED {
                    0 => NextField::Name,
                    _ => NextField::ProjectedFrom,
                }
            }
            NextField::ProjectedFrom => {
                self.head.number(n);
                NextField::Projection
            }
            NextField::Numbers => NextField::Number(n.checked_sub(1)?),
            NextField::Number(0) => {
                self.element
                    .number(if self.is_ranged { n } else { n & 0xffff_ffff });
                self.elements.add(self.element.finish());
                self.element = FieldHasher::new(tag::VECTOR);
                self.left = self.left.checked_sub(1)?;
                NextField::Name
            }
            NextField::Number(left) => NextField::Number(left - 1),
            NextField::Projection | NextField::Name | NextField::Attributes | NextField::Vector => {
                return None;
            }
        };
        Some(())
    }

    /// Returns the hash that receives the next string, or `None` if no string is expected.
    pub(super) fn text(&mut self) -> Option<&mut FieldHasher> {
        match self.next {
            NextField::Projection => Some(&mut self.head),
            NextField::Name | NextField::Attributes | NextField::Vector => Some(&mut self.element),
            _ => None,
        }
    }

    /// Advances to the next field after a string has ended.
    pub(super) fn text_ended(&mut self) {
        self.next = match self.next {
            NextField::Projection => NextField::Name,
            NextField::Name if self.flags & HAS_ATTRIBUTES == 0 => {
                // An element without attributes gets the same digest as an element with empty attributes.
                self.element.str(b"");
                NextField::Vector
            }
            NextField::Name => NextField::Attributes,
            NextField::Attributes => NextField::Vector,
            _ => NextField::Numbers,
        };
    }

    /// Returns the digest, if the whole set was read.
    pub(super) fn finish(&self) -> Option<Digest> {
        if self.next != NextField::Name || self.left > 0 {
            return None;
        }
        let mut hasher = self.head.clone();
        self.elements.write_to(&mut hasher);
        Some(hasher.finish())
    }
}
