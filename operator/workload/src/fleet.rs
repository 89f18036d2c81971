//! Polls every site on a task of its own, so that no decision waits long for a site that hangs.

use crate::{Deployed, Site};
use futures_util::future::join_all;
use redoubt_env::{Env, Task};
use redoubt_types::BootTime;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The pause between two polls of a site.
const POLL_PAUSE: Duration = Duration::from_millis(250);
/// How long a look waits for sites whose last answer is too old.
const LOOK_WAIT: Duration = Duration::from_millis(500);
/// How long an answer counts after it has arrived.
const ANSWER_LIFE: Duration = Duration::from_secs(3);

/// What is known of a site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sight {
    /// Its workloads.
    Seen(Arc<[Deployed]>),
    /// It has given no recent answer, for this reason. Its workloads may well be running.
    Silent(String),
}

/// What is known of each site, by name.
pub type Sights = BTreeMap<String, Sight>;

/// All sites. Clones share them.
#[derive(Clone)]
pub struct Fleet {
    env: Env,
    sites: watch::Sender<BTreeMap<String, Polled>>,
}

struct Polled {
    site: Arc<dyn Site>,
    latest: watch::Receiver<Option<Poll>>,
    _polling: Task<()>,
}

struct Poll {
    asked: BootTime,
    answered: BootTime,
    sight: Sight,
}

impl Fleet {
    /// A fleet without sites.
    pub fn new(env: &Env) -> Fleet {
        Fleet {
            env: env.clone(),
            sites: watch::Sender::default(),
        }
    }

    /// Adds or replaces a site, and begins to poll it.
    pub fn insert(&self, name: &str, site: Arc<dyn Site>) {
        let (sender, latest) = watch::channel(None);
        let _polling = self.env.spawn(poll(self.env.clone(), Arc::clone(&site), sender));
        let polled = Polled {
            site,
            latest,
            _polling,
        };
        self.sites
            .send_modify(|sites| drop(sites.insert(name.to_owned(), polled)));
    }

    /// Forgets a site.
    pub fn remove(&self, name: &str) {
        self.sites.send_modify(|sites| drop(sites.remove(name)));
    }

    /// The site of that name.
    pub fn site(&self, name: &str) -> Option<Arc<dyn Site>> {
        self.sites
            .borrow()
            .get(name)
            .map(|polled| Arc::clone(&polled.site))
    }

    /// Waits until the first poll of each site has ended.
    pub async fn first_polls(&self) {
        for (_, mut latest) in self.receivers() {
            // An error means that the site was removed.
            let _ = latest.wait_for(Option::is_some).await;
        }
    }

    /// The latest answers, within half a second. An answer counts only if it was asked for at `since` or later: pass the end of your
    /// last action, and you never decide on a state from before it.
    pub async fn look(&self, since: BootTime) -> Sights {
        let is_new = |poll: &Poll| poll.asked >= since || matches!(poll.sight, Sight::Silent(_));
        let looks = self.receivers().into_iter().map(|(name, mut latest)| async move {
            let waiting = latest.wait_for(|poll| poll.as_ref().is_some_and(is_new));
            let sight = match self.env.timeout(LOOK_WAIT, waiting).await {
                Ok(Ok(poll)) => poll
                    .as_ref()
                    .filter(|poll| self.env.now().since(poll.answered) < ANSWER_LIFE)
                    .map(|poll| poll.sight.clone()),
                _ => None,
            };
            (
                name,
                sight.unwrap_or_else(|| Sight::Silent("no recent answer".to_owned())),
            )
        });
        join_all(looks).await.into_iter().collect()
    }

    fn receivers(&self) -> Vec<(String, watch::Receiver<Option<Poll>>)> {
        let sites = self.sites.borrow();
        sites
            .iter()
            .map(|(name, polled)| (name.clone(), polled.latest.clone()))
            .collect()
    }
}

async fn poll(env: Env, site: Arc<dyn Site>, latest: watch::Sender<Option<Poll>>) {
    loop {
        let asked = env.now();
        let sight = match site.observe().await {
            Ok(deployed) => Sight::Seen(deployed.into()),
            Err(failure) => Sight::Silent(failure.to_string()),
        };
        latest.send_replace(Some(Poll {
            asked,
            answered: env.now(),
            sight,
        }));
        env.sleep(POLL_PAUSE).await;
    }
}
