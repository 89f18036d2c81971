//! Follows the stream's objects from a base, as a restore would. This module is pure.
//!
//! ```text
//! base at 150     [100 ── 200) [200 ── 300)     lost     [400 ── 500)
//! ```
//!
//! Here a restore reaches offset 300. The hole from 300 to 400 can be uploaded again, or a base at 400 or later makes it needless.

use redoubt_types::{Offset, WallTime};

/// One object of the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) name: Offset,
    /// It lies after `name` if the object follows a gap, or begins the archive at a base.
    pub(crate) start: Offset,
    pub(crate) end: Offset,
    pub(crate) captured: WallTime,
    pub(crate) readability: Readability,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Readability {
    Whole,
    LacksPieces,
    /// The header can't be read, so the object's end is unknown.
    Damaged,
}

impl Link {
    pub(crate) fn damaged(name: Offset) -> Link {
        Link {
            name,
            start: name,
            end: name,
            captured: WallTime::default(),
            readability: Readability::Damaged,
        }
    }
}

/// Objects that the archive had, and has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hole {
    /// The stream is missing up to `until`. `after` names the object before the hole.
    Stream { after: Option<Offset>, until: Offset },
    /// The object with this name lacks pieces.
    Pieces(Offset),
}

/// The result of an inspection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    /// The offset of the newest base.
    pub(crate) base: Option<Offset>,
    /// The offset and the time of the newest moment that can be restored.
    pub(crate) restorable: Option<(Offset, WallTime)>,
    /// The offset that the archive has reached.
    pub(crate) end: Offset,
    /// The stream is whole from here to `end`.
    pub(crate) unbroken_from: Offset,
    pub(crate) holes: Vec<Hole>,
}

impl Findings {
    /// Whether the newest archived moment can be restored.
    pub(crate) fn is_whole(&self) -> bool {
        self.restorable.is_some_and(|(at, _)| at >= self.end)
    }

    /// Returns a clause that says why the newest moment can't be restored.
    pub(crate) fn obstacle(&self) -> Option<String> {
        let (end, resumes) = (self.end, self.unbroken_from);
        (!self.is_whole()).then(|| match (self.restorable, self.base) {
            (Some((at, _)), _) => format!(
                "no moment after offset {at} can be restored, although the archive has reached offset {end}: objects before offset \
                 {resumes} are missing or damaged"
            ),
            (None, Some(base)) => {
                format!("the newest moment can't be restored, because the stream after the base at offset {base} is missing or damaged")
            }
            (None, None) => format!("the newest moment can't be restored, because the archive has no base from offset {resumes} on"),
        })
    }
}

/// `links` has the objects in the order of their names, from the last one at or before `base`. Without a base, a restore starts at
/// offset 0. The archive is known to have reached `known_end`.
///
/// A reader takes the last object whose name is at or before its offset. So each object must reach the next one's name, and may overlap it.
pub(crate) fn follow(base: Option<Offset>, links: &[Link], known_end: Offset) -> Findings {
    let origin = base.unwrap_or_default();
    let mut found = Findings {
        base,
        end: known_end
            .max(origin)
            .max(links.last().map_or(origin, |last| last.end)),
        unbroken_from: origin,
        ..Findings::default()
    };
    let (mut reached, mut after) = (origin, None);
    for (index, link) in links.iter().enumerate() {
        if reached < link.name {
            found.holes.push(Hole::Stream {
                after,
                until: link.name,
            });
        }
        if reached < link.start {
            found.unbroken_from = found.unbroken_from.max(link.start);
        }
        (reached, after) = (link.end, Some(link.name));
        match link.readability {
            Readability::Whole if found.unbroken_from == origin && link.end >= origin => {
                found.restorable = Some((link.end, link.captured))
            }
            Readability::Whole => {}
            Readability::LacksPieces => {
                found.holes.push(Hole::Pieces(link.name));
                found.unbroken_from = found.unbroken_from.max(link.end);
            }
            Readability::Damaged => {
                reached = links.get(index + 1).map_or(found.end, |next| next.name);
                found.unbroken_from = found.unbroken_from.max(reached);
            }
        }
    }
    if reached < found.end || links.is_empty() {
        found.holes.push(Hole::Stream {
            after,
            until: found.end,
        });
        found.unbroken_from = found.end;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(start: u64, end: u64) -> Link {
        Link {
            name: Offset::new(start),
            start: Offset::new(start),
            end: Offset::new(end),
            captured: WallTime::from_ms(end),
            readability: Readability::Whole,
        }
    }

    fn hole(after: Option<u64>, until: u64) -> Hole {
        let (after, until) = (after.map(Offset::new), Offset::new(until));
        Hole::Stream { after, until }
    }

    /// Returns the restorable offset, the start of the unbroken stream, and the holes. The archive has reached offset 500.
    fn found(base: Option<u64>, links: &[Link]) -> (Option<u64>, u64, Vec<Hole>) {
        let found = follow(base.map(Offset::new), links, Offset::new(500));
        let restorable = found.restorable.map(|(at, _)| at.get());
        assert_eq!(found.obstacle().is_none(), restorable >= Some(500));
        (restorable, found.unbroken_from.get(), found.holes)
    }

    #[test]
    fn an_unbroken_stream_after_a_base_or_from_the_first_byte_is_restorable() {
        assert_eq!(
            found(Some(150), &[link(100, 200), link(200, 500)]),
            (Some(500), 150, vec![])
        );
        assert_eq!(found(Some(500), &[link(200, 500)]), (Some(500), 500, vec![]));
        assert_eq!(
            found(None, &[link(0, 200), link(200, 600)]),
            (Some(600), 0, vec![])
        );
        assert_eq!(
            found(None, &[link(0, 300), link(200, 500)]),
            (Some(500), 0, vec![])
        );
    }

    #[test]
    fn a_lost_object_ends_the_restorable_stream() {
        let middle = [link(100, 300), link(400, 500)];
        assert_eq!(
            found(Some(150), &middle),
            (Some(300), 400, vec![hole(Some(100), 400)])
        );
        assert_eq!(found(Some(350), &middle), (None, 400, vec![hole(Some(100), 400)]));
        assert_eq!(
            found(Some(150), &middle[..1]),
            (Some(300), 500, vec![hole(Some(100), 500)])
        );
        assert_eq!(found(None, &middle[1..]), (None, 400, vec![hole(None, 400)]));
        assert_eq!(found(Some(500), &[]), (None, 500, vec![hole(None, 500)]));
    }

    #[test]
    fn a_gap_or_an_unreadable_object_needs_a_later_base() {
        let named = |name, link| Link {
            name: Offset::new(name),
            ..link
        };
        assert_eq!(found(None, &[named(0, link(300, 500))]), (None, 300, vec![]));
        assert_eq!(
            found(Some(300), &[named(0, link(300, 500))]),
            (Some(500), 300, vec![])
        );
        assert_eq!(
            found(None, &[link(0, 200), named(200, link(300, 500))]),
            (Some(200), 300, vec![])
        );
        let damaged = Link::damaged(Offset::new(200));
        assert_eq!(
            found(None, &[link(0, 200), damaged, link(300, 500)]),
            (Some(200), 300, vec![])
        );
        let readability = Readability::LacksPieces;
        let links = [
            link(0, 200),
            Link {
                readability,
                ..link(200, 500)
            },
        ];
        assert_eq!(
            found(None, &links),
            (Some(200), 500, vec![Hole::Pieces(Offset::new(200))])
        );
    }
}
