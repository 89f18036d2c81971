//! Makes the faults of a plan from a script, such as `pause@standby-replay+,kill@proxy`.
//!
//! A script fixes the kinds, targets and order of the faults. The seed still chooses the configuration and all times. So a script keeps its
//! meaning when the code changes, and a seed alone does not.

use super::focus::name_of;
use super::{Fault, Kind, Place, Program, Setup, draw_faults};
use crate::machine::random::Random;
use clap::ValueEnum;
use std::fmt;
use std::str::FromStr;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Target {
    Leader,
    /// The same node for all faults of the script.
    Node,
    /// The node after that node.
    OtherNode,
    Proxy,
    Server,
    Replay,
    StandbyProxy,
    StandbyServer,
    StandbyReplay,
}

/// One fault of a script. It is written `KIND@TARGET`, with a final `+` if the fault lasts until every journal serves again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScriptedFault {
    pub(super) kind: Kind,
    target: Target,
    outlasts_healing: bool,
}

impl FromStr for ScriptedFault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, target) = text.split_once('@').ok_or(format!("unknown focus: {text}"))?;
        Ok(ScriptedFault {
            kind: Kind::from_str(kind, false)?,
            target: Target::from_str(target.trim_end_matches('+'), false)?,
            outlasts_healing: target.ends_with('+'),
        })
    }
}

impl fmt::Display for ScriptedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plus = if self.outlasts_healing { "+" } else { "" };
        write!(f, "{}@{}{plus}", name_of(&self.kind), name_of(&self.target))
    }
}

/// Returns the faults of `script`, which all hit the journal `default`. Each fault begins up to 4 s after the previous fault.
pub(super) fn faults(random: &mut Random, setup: &mut Setup, script: &[ScriptedFault]) -> Vec<Fault> {
    // The cluster must be able to do without any one host.
    (setup.nodes, setup.cells) = (setup.nodes.max(3), vec![setup.cells[0].max(2)]);
    let (node, mut at) = (random.below(60), random.millis(2000..=4000));
    let mut faults = Vec::new();
    for (number, scripted) in script.iter().enumerate() {
        let (place, program) = match scripted.target {
            Target::Leader => (Place::Leader, Program::Proxy),
            Target::Node => (Place::Node(node), Program::Proxy),
            Target::OtherNode => (Place::Node(node + 1), Program::Proxy),
            Target::Proxy => (Place::ServingCell, Program::Proxy),
            Target::Server => (Place::ServingCell, Program::Server),
            Target::Replay => (Place::ServingCell, Program::Replay),
            Target::StandbyProxy => (Place::Standby(0), Program::Proxy),
            Target::StandbyServer => (Place::Standby(0), Program::Server),
            Target::StandbyReplay => (Place::Standby(0), Program::Replay),
        };
        at += random.millis(32..=4095);
        faults.push(Fault {
            number,
            at,
            lasts: random.millis(1024..=8191),
            outlasts_healing: scripted.outlasts_healing,
            place,
            program,
            ..draw_faults(random, setup, &[scripted.kind])[0]
        });
    }
    setup.duration = at + random.millis(4000..=8000);
    faults
}
