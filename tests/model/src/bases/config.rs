//! Sets the size of a world with two standbys, and the rule that is broken on purpose.

crate::bugs::bugs! {
    NoWitness "h19_no_witness" "A qualified standby's RDB becomes the base although the witness differs",
    EveryStandbyQualifies "h19_every_standby_qualifies" "Two equal standbys prove each other although neither is qualified",
    SkippingStandbyQualifies "h17_skipping_standby_qualifies" "A stamp ignores skipped commands",
    StampOnlyBeforeFork "h19_stamp_only_before_fork" "A replay does not read the stamp again after the fork",
    ResultQualifiesLaterStamp "h19_result_qualifies_later_stamp" "A witness qualifies the stamp that its server has when the result arrives",
    StampAfterReload "h19_stamp_after_reload" "A full sync qualifies the stamp that the server has afterwards",
    QualifiedAfterFork "h19_qualified_after_fork" "A full sync after the fork qualifies the RDB of that fork",
    EndlessHold "endless_hold" "A hold has no time limit",
}

/// How often each event may still happen.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Budget {
    pub(super) writes: u8,
    pub(super) compactions: u8,
    pub(super) damages: u8,
    pub(super) unseen: u8,
    pub(super) copies: u8,
    pub(super) reloads: u8,
    pub(super) restarts: u8,
}

/// The settings of a world with two standbys. README.md explains them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Config {
    pub(super) budget: Budget,
    pub(super) bug: Option<Bug>,
}

impl Config {
    /// Parses words such as `compactions=2 damages=2 bug=h19_no_witness`.
    ///
    /// # Errors
    /// When a word is unknown, or a number is out of range.
    pub fn parse(words: &str) -> Result<Config, String> {
        let mut config = Config::default();
        for word in words.split_whitespace() {
            let (name, value) = word.split_once('=').unwrap_or((word, ""));
            let setting = match name {
                "writes" => &mut config.budget.writes,
                "compactions" => &mut config.budget.compactions,
                "damages" => &mut config.budget.damages,
                "unseen" => &mut config.budget.unseen,
                "copies" => &mut config.budget.copies,
                "reloads" => &mut config.budget.reloads,
                "restarts" => &mut config.budget.restarts,
                "bug" => {
                    let bug = Bug::ALL.iter().find(|bug| bug.1 == value);
                    config.bug = Some(
                        bug.ok_or(format!("a world with compactions has no bug {value}"))?
                            .0,
                    );
                    continue;
                }
                _ => return Err(format!("a world with compactions has no setting {name}")),
            };
            let number = value.parse().ok().filter(|number| *number <= 6);
            *setting = number.ok_or(format!("{name} needs a number from 0 to 6"))?;
        }
        Ok(config)
    }
}
