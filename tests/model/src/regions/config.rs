//! Sets the size of a world with two regions, and the rule that is broken on purpose.

crate::bugs::bugs! {
    MirrorAdmitsAppends "r01_mirror_admits_appends" "A mirror admits a proxy's late append as if it were a copy",
    CopyNamesNoRank "r01_copy_names_no_rank" "A mirror admits a late copy from a source that it no longer follows",
    YieldsUnderLease "r02_yields_under_lease" "A source yields while its cell has a lease",
    PromotesEarly "r02_promotes_early" "A mirror is promoted before it has the yielded tail",
    FollowsWithoutComparing "r03_follows_without_comparing" "A journal follows a new source that lacks some of its writes",
    ForcesAnyRank "r04_forces_any_rank" "A forced promotion may take a rank of the other journal",
    IgnoresYieldedRemote "r04_ignores_yielded_remote" "A source is fenced only by another source, and not by a journal that has yielded",
    FenceKeepsWriter "r04_fence_keeps_writer" "A fenced journal admits the appends of its last writer",
    ResetsByItself "r07_resets_by_itself" "A fenced journal becomes a mirror without a saved file",
    ResetNamesNoRecord "r07_reset_names_no_record" "A late Reset is admitted after the record has changed",
    RejoinNeedsASource "r07_rejoin_needs_a_source" "A journal can't rejoin a journal that has yielded",
}

/// How often each event may still happen.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Budget {
    pub(super) writes: u8,
    pub(super) switches: u8,
    pub(super) forces: u8,
    pub(super) stalls: u8,
}

/// The settings of a world with two regions. README.md explains them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Config {
    pub(super) budget: Budget,
    pub(super) bug: Option<Bug>,
}

impl Config {
    /// Parses words such as `regions=2 writes=2 bug=r02_promotes_early`.
    ///
    /// # Errors
    /// When a word is unknown, or a number is out of range.
    pub fn parse(words: &str) -> Result<Config, String> {
        let mut config = Config::default();
        for word in words.split_whitespace() {
            let (name, value) = word.split_once('=').unwrap_or((word, ""));
            let setting = match name {
                "regions" if value == "2" => continue,
                "regions" => return Err("regions must be 2".to_owned()),
                "writes" => &mut config.budget.writes,
                "switches" => &mut config.budget.switches,
                "forces" => &mut config.budget.forces,
                "stalls" => &mut config.budget.stalls,
                "bug" => {
                    let bug = Bug::ALL.iter().find(|bug| bug.1 == value);
                    config.bug = Some(bug.ok_or(format!("a world with regions has no bug {value}"))?.0);
                    continue;
                }
                _ => return Err(format!("a world with regions has no setting {name}")),
            };
            let number = value.parse().ok().filter(|number| *number <= 6);
            *setting = number.ok_or(format!("{name} needs a number from 0 to 6"))?;
        }
        Ok(config)
    }
}
