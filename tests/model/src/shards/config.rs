//! Sets the size of a sharded world, and the rule that is broken on purpose.

crate::bugs::bugs! {
    MasterTrustsTheMap "s04_trusts_the_map" "A new master serves the slots of an old record",
    ResumesWithOldSlots "s04_resumes_with_old_slots" "A restarted proxy leaves its server the slots that it has",
    CopiesUncommitted "s07_copies_uncommitted" "The source copies a value that is not committed",
    ListsBeforeNoting "s07_lists_before_noting" "The source lists the keys before it notes touched keys",
    FreezeHasNoBarrier "s07_freeze_has_no_barrier" "The source does not wait for the writes before the freeze",
    ConfirmsUncommitted "s07_confirms_uncommitted" "The target confirms copies that are not committed",
    KeepsOldCopies "s08_keeps_old_copies" "The source lists the slot again, but the target keeps its copies",
    SourceIgnoresFlush "s08_ignores_flush" "A flush on the source does not drop the move",
    TargetIgnoresFlush "s09_ignores_flush" "A flush on the target does not drop the move",
    ConfirmsWithoutLease "s09_confirms_without_lease" "A former master of the target confirms the copies",
    UnfreezesEarly "s10_unfreezes_early" "The source ends the freeze when it sends Drop",
    GivesUpAlone "s11_gives_up_alone" "The target deletes its copies when the link breaks",
    TargetTrustsTheMap "s11_trusts_the_map" "The target reads the outcome from an old record",
    DecidesAgain "s11_decides_again" "The target reads the outcome again when Take gets no answer",
    ClosesEarly "s11_closes_early" "The source closes the move before the slot is taken",
    NewMasterForgets "s11_new_master_forgets" "A new master of the target does not continue the move",
    LinkOutlivesMove "s12_link_outlives_move" "The target applies a copy after its move has ended",
    KeepsOldConnections "s12_keeps_old_connections" "A restarted proxy leaves older connections to its server open",
    FormerSourceLinks "s12_former_source_links" "A former master of the source works on a move of its successor",
}

/// How often each event may still happen.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Budget {
    pub(super) moves: u8,
    pub(super) writes: u8,
    pub(super) flushes: u8,
    pub(super) takeovers: u8,
    pub(super) restarts: u8,
    pub(super) cancels: u8,
}

/// The settings of a sharded world. README.md explains them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Config {
    pub(super) shards: u8,
    pub(super) budget: Budget,
    pub(super) bug: Option<Bug>,
}

impl Config {
    /// Parses words such as `shards=2 moves=1 bug=s11_closes_early`.
    ///
    /// # Errors
    /// When a word is unknown, or a number is out of range.
    pub fn parse(words: &str) -> Result<Config, String> {
        let mut config = Config::default();
        for word in words.split_whitespace() {
            let (name, value) = word.split_once('=').unwrap_or((word, ""));
            let setting = match name {
                "shards" => &mut config.shards,
                "moves" => &mut config.budget.moves,
                "writes" => &mut config.budget.writes,
                "flushes" => &mut config.budget.flushes,
                "takeovers" => &mut config.budget.takeovers,
                "restarts" => &mut config.budget.restarts,
                "cancels" => &mut config.budget.cancels,
                "bug" => {
                    let bug = Bug::ALL.iter().find(|bug| bug.1 == value);
                    config.bug = Some(bug.ok_or(format!("a sharded world has no bug {value}"))?.0);
                    continue;
                }
                _ => return Err(format!("a sharded world has no setting {name}")),
            };
            let number = value.parse().ok().filter(|number| *number <= 6);
            *setting = number.ok_or(format!("{name} needs a number from 0 to 6"))?;
        }
        match config.shards {
            2 | 3 => Ok(config),
            _ => Err("shards must be 2 or 3".to_owned()),
        }
    }
}
