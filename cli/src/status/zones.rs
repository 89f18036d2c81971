//! Notes a zone whose loss would stop the writes, although the nodes are in several zones. This module is pure.

use redoubt_client::{Survey, leader_among};
use redoubt_types::Zone;

pub(super) fn majority_note(survey: &Survey) -> Option<String> {
    let members = &leader_among(&survey.responses)?.members;
    let zone_of = |node| survey.vitals_of(node)?.zone.as_ref().map(Zone::as_str);
    note_for(&Vec::from_iter(members.iter().map(|member| zone_of(member.node))))
}

/// `zones` has an item for each member.
fn note_for(zones: &[Option<&str>]) -> Option<String> {
    let count = |zone: &str| zones.iter().filter(|it| **it == Some(zone)).count();
    let largest = zones.iter().flatten().max_by_key(|zone| count(zone))?;
    let (inside, all) = (count(largest), zones.len());
    let has_other_zone = zones.iter().flatten().any(|zone| zone != largest);
    (has_other_zone && 2 * inside >= all).then(|| {
        format!(
            "note: {inside} of the {all} journal nodes are in the zone {largest}, so its loss would stop all writes. To survive that, \
             spread the nodes over three zones (docs/setup/deploy.md#zones)"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_zone_that_the_quorum_needs_is_noted() {
        for (zones, noted) in [
            ("aab", true),
            ("abc", false),
            ("aaa", false),
            ("aa-", false),
            ("aabbc", false),
            ("baaac", true),
            ("aabc", true),
            ("---", false),
        ] {
            let zones = Vec::from_iter(
                zones
                    .matches(|_| true)
                    .map(|zone: &str| (zone != "-").then_some(zone)),
            );
            let note = note_for(&zones);
            assert_eq!(
                note.is_some_and(|it| it.contains("the zone a,")),
                noted,
                "{zones:?}"
            );
        }
    }
}
