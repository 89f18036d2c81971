//! Decides which of a service's certificates expire soon, and words the warnings.

use crate::Reloads;
use redoubt_env::Env;
use redoubt_types::warning::{RENEW_CERTIFICATE, Topic, Warning, rough_duration};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// The longest notice that a warning gives.
const NOTICE_SECONDS_MAX: u64 = 30 * 86_400;
/// The notice is at most this part of a certificate's lifetime. Automatic renewal usually happens earlier, when a third is left.
const LIFETIME_DIVISOR: u64 = 5;
/// A node refuses a report with more than eight warnings, or with a warning of more than 1,024 bytes.
const WARNINGS_MAX: usize = 4;
const PATH_CHARS_MAX: usize = 200;

impl Reloads {
    /// Returns one warning for each registered certificate file that expires soon.
    pub fn expiry_warnings(&self, env: &Env) -> Vec<Warning> {
        let mut files = BTreeMap::<_, Vec<_>>::new();
        for expiry in self.expiries() {
            let validity = expiry.valid_from_unix_seconds..expiry.unix_seconds;
            files
                .entry((expiry.file, expiry.is_ca))
                .or_default()
                .push(validity);
        }
        let warnings = files.iter().filter_map(|((file, is_ca), validities)| {
            let state = near_expiry(validities, *is_ca, env.wall().ms() / 1000)?;
            let file = file.to_string_lossy();
            let cause = format!("{file:.PATH_CHARS_MAX$} {state}");
            Some(Warning::new(Topic::Certificate, cause, RENEW_CERTIFICATE))
        });
        warnings.take(WARNINGS_MAX).collect()
    }
}

/// Says when a file expires, if that is soon. A chain ends with its first expiry. A file of CAs ends with its last expiry, because such a
/// file often lists old CAs that no peer uses.
fn near_expiry(validities: &[Range<u64>], is_ca: bool, now: u64) -> Option<String> {
    let Range { start, end } = match is_ca {
        true => validities.iter().max_by_key(|validity| validity.end)?,
        false => validities.iter().min_by_key(|validity| validity.end)?,
    };
    let Some(left) = end.checked_sub(now) else {
        return Some("has expired".to_owned());
    };
    let notice = NOTICE_SECONDS_MAX.min(end.saturating_sub(*start) / LIFETIME_DIVISOR);
    (left < notice).then(|| format!("expires in {}", rough_duration(Duration::from_secs(left))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notice_fits_the_lifetime_and_an_old_ca_beside_a_new_one_is_ignored() {
        const DAY: u64 = 86_400;
        for (lifetimes, is_ca, today, expected) in [
            (&[825][..], false, 794, None),
            (&[825], false, 796, Some("expires in 29 days")),
            (&[90], false, 61, None),
            (&[10], false, 9, Some("expires in 24 h")),
            (&[10, 825], false, 11, Some("has expired")),
            (&[10, 825], true, 11, None),
            (&[10, 825], true, 820, Some("expires in 5 days")),
        ] {
            let validities = Vec::from_iter(lifetimes.iter().map(|days| 0..days * DAY));
            let found = near_expiry(&validities, is_ca, today * DAY);
            assert_eq!(found.as_deref(), expected, "{lifetimes:?} on day {today}");
        }
    }
}
