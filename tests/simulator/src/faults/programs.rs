//! Injects delays and rare events inside the programs, and the faults of the archive's object store.

use super::Injection;
use crate::cluster::Stage;
use crate::cluster::bucket::Trouble;
use crate::machine::points::{self, Armed};
use crate::monitor::Writer;
use std::time::Duration;

impl Injection {
    pub(super) async fn arm_points(&mut self) {
        let armed = Armed {
            seed: self.random.next(),
            one_in: self.random.scaled(2..=31) as usize,
            delay_millis_max: self.random.scaled(16..=2047),
        };
        self.begin(&format!("points inside the programs are armed: {armed:?}"));
        points::arm(armed);
        // A fault that goes on while a cell is lost must not delay the takeover at random.
        let (cluster, lasts) = (self.cluster, self.fault.lasts);
        let armed_time = async {
            // Each event at a point is a new reason why a write may wait.
            while *cluster.stage.borrow() == Stage::Faults {
                cluster
                    .monitor
                    .writers
                    .get()
                    .into_iter()
                    .for_each(Writer::restart_clock);
                cluster.env.sleep(Duration::from_millis(100)).await;
            }
        };
        let _has_lasted = cluster.env.timeout(lasts, armed_time).await;
        points::disarm(armed);
        tracing::info!("fault {} ends", self.fault.number);
    }

    pub(super) async fn trouble_object_store(&mut self) {
        let trouble = Trouble {
            delay_millis_max: self.random.scaled(16..=4095),
            fails_one_in: self.random.pick(&[1, 2, 4, 100]),
        };
        self.begin(&format!("the object store has {trouble:?}"));
        let troubles = &self.cluster.bucket.troubles;
        troubles.lock().push(trouble);
        if self.random.one_in(2) {
            self.cluster.bucket.lose_objects(&mut self.random).await;
        }
        self.last().await;
        if self.random.one_in(4) {
            self.cluster.bucket.lose_objects(&mut self.random).await;
        }
        troubles.lock().retain(|other| *other != trouble);
    }
}
