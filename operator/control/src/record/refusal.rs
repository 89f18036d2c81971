//! Decides whether an instance may change to a new declaration. This module is pure.

use super::Record;
use crate::declaration::{Instance, SHARDS_KEY_IS_FIXED};
use crate::observed::{ObservedInstance, RestoreState};
use redoubt_resp::compatibility::{is_older, misread_values};
use redoubt_workload::Deployed;

impl Record {
    /// Returns why the instance must keep its earlier declaration instead of `declared`.
    pub(crate) fn refusal(&self, declared: &Instance, observed: &ObservedInstance) -> Option<String> {
        if let Some(why) = declared.exposure() {
            return Some(why);
        }
        let earlier = &self.instance;
        if declared.journal != earlier.journal {
            return Some("the setting `journal` of an existing instance can't change".to_owned());
        }
        if declared.server.options.shard != earlier.server.options.shard {
            return Some(SHARDS_KEY_IS_FIXED.to_owned());
        }
        if declared.server.port != earlier.server.port {
            return Some("its port can't change".to_owned());
        }
        if !declared.journal
            && declared.server.secret != earlier.server.secret
            && !self.may_swap_secrets(declared, observed)
        {
            return Some("its secret can't change directly without a journal: deploy the new one as `second-secret`, then swap the two".to_owned());
        }
        self.version_refusal(declared, observed)
    }

    /// Plain servers log in to each other, and the operator logs in to them. So the secret may change only to a password that every server
    /// accepts already, and the former password must stay valid.
    fn may_swap_secrets(&self, declared: &Instance, observed: &ObservedInstance) -> bool {
        let (old, new) = (&self.instance.server, &declared.server);
        let second = &old.options.second_secret;
        let accepts_both = |name: &String| {
            observed.sites.get(name).is_some_and(|site| {
                let is_current =
                    |deployed: &Deployed| deployed.containers.iter().all(|container| !container.outdated);
                site.options
                    .as_ref()
                    .is_some_and(|held| held.second_secret == *second)
                    && site.deployed().is_some_and(is_current)
            })
        };
        second.is_some()
            && new.secret == *second
            && new.options.second_secret == old.secret
            && self.sites.iter().all(accepts_both)
    }

    /// An older server can't take over from a newer server, and may be unable to load its bases. A standby can take over or make a base at
    /// any time. So the first restarted standby may already make an upgrade final.
    fn version_refusal(&self, declared: &Instance, observed: &ObservedInstance) -> Option<String> {
        let new = declared.server.options.version;
        if new == self.instance.server.options.version {
            return None;
        }
        let Some(current) = &observed.data_version else {
            let has_served = self.master.is_some() || observed.restore == RestoreState::Forbidden;
            return has_served.then(|| {
                "its version can't change until the operator knows which server version wrote its data"
                    .to_owned()
            });
        };
        let new = new.map_or("the default server".to_owned(), |version| version.to_string());
        if new == *current {
            None
        } else if is_older(&new, current) {
            Some(format!("{new} can't read the data that {current} has written"))
        } else if declared.upgrade_from.as_ref() != Some(current) {
            let fault = misread_values(current, &new).map(|fault| format!(". {fault}"));
            Some(format!(
                "the change from {current} to {new} can't be undone, and needs the setting upgrade-from = \"{current}\"{}",
                fault.unwrap_or_default()
            ))
        } else {
            None
        }
    }
}
