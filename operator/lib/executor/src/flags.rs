//! Defines the executor's flags, which the operator and the agent share.

use crate::Weight;
use clap::value_parser;
use std::path::PathBuf;
use std::time::Duration;

/// The settings of an [`Executor`](crate::Executor).
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct ExecutorFlags {
    /// The first timeout of a command of low weight. Timeouts grow with the weight, the try and this machine's load
    #[arg(long, help_heading = "Executor", value_name = "DURATION", default_value = "2s", value_parser = timeout)]
    pub command_timeout: Duration,
    /// The time for all tries of a command of low weight. Each higher weight adds half of it
    #[arg(long, help_heading = "Executor", value_name = "DURATION", default_value = "16s", value_parser = timeout)]
    pub command_time_limit: Duration,
    /// The tries of a command of low weight. Each higher weight adds one
    #[arg(long, help_heading = "Executor", value_name = "N", default_value = "3", value_parser = value_parser!(u32).range(1..=100))]
    pub command_tries: u32,
    /// The most connections of each weight to one target
    #[arg(long, help_heading = "Executor", value_name = "N", default_value = "8", value_parser = value_parser!(u16).range(1..))]
    pub command_connections: u16,
    /// How many commands start at once. One weight may take half of the slots, and slow targets take none
    #[arg(long, help_heading = "Executor", value_name = "N", default_value = "32", value_parser = value_parser!(u16).range(1..))]
    pub command_slots: u16,
    /// A file that holds an http or https URL. Alarms are posted there as JSON
    #[arg(long, help_heading = "Alarms", value_name = "FILE")]
    pub alarm_webhook_file: Option<PathBuf>,
    /// The weights whose alarms go to the webhook
    #[arg(long, help_heading = "Alarms", value_name = "WEIGHTS", value_delimiter = ',', default_values = ["high", "critical"])]
    pub alarm_webhook_weights: Vec<Weight>,
    /// A program that is run for each alarm, with the alarm's JSON as its only argument
    #[arg(long, help_heading = "Alarms", value_name = "PROGRAM")]
    pub alarm_command: Option<PathBuf>,
    /// The weights whose alarms go to that program
    #[arg(long, help_heading = "Alarms", value_name = "WEIGHTS", value_delimiter = ',', default_values = ["critical"])]
    pub alarm_command_weights: Vec<Weight>,
}

impl Default for ExecutorFlags {
    fn default() -> Self {
        ExecutorFlags {
            command_timeout: Duration::from_secs(2),
            command_time_limit: Duration::from_secs(16),
            command_tries: 3,
            command_connections: 8,
            command_slots: 32,
            alarm_webhook_file: None,
            alarm_webhook_weights: vec![Weight::High, Weight::Critical],
            alarm_command: None,
            alarm_command_weights: vec![Weight::Critical],
        }
    }
}

fn timeout(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_millis(1)..=Duration::from_secs(3600);
    Some(redoubt_config::duration(text)?)
        .filter(|duration| allowed.contains(duration))
        .ok_or_else(|| "it must be a duration from 1ms to 1h".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        flags: ExecutorFlags,
    }

    #[test]
    fn default_equals_the_defaults_of_the_flags() {
        assert_eq!(Program::parse_from(["program"]).flags, ExecutorFlags::default());
    }

    #[test]
    fn unusable_settings_are_refused() {
        for flag in [
            "--command-timeout=0s",
            "--command-time-limit=2h",
            "--command-tries=0",
            "--command-connections=0",
            "--command-slots=0",
            "--alarm-command-weights=low,heavy",
        ] {
            let refusal = Program::try_parse_from(["program", flag]).err().unwrap();
            assert!(refusal.to_string().contains("invalid value"), "{refusal}");
        }
    }
}
