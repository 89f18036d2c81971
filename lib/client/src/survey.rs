//! Paces the status queries of a survey of many journals.
//!
//! A node reports a journal as unconfirmed if its quorum takes half a second. A hundred queries at once can make busy nodes that slow, and
//! healthy journals then look down. So only a few queries run at once. But a silent node delays every query by 2 s, so a slow query lets the
//! next query start.

use redoubt_env::Env;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::Semaphore;

/// With these limits, at least 40 queries start each second.
const TURNS: usize = 8;
const TURN_MAX: Duration = Duration::from_millis(200);

/// Gives the queries of one survey their turns.
pub struct SurveyPace {
    env: Env,
    turns: Semaphore,
}

impl SurveyPace {
    /// Begins a survey.
    pub fn new(env: &Env) -> Self {
        SurveyPace {
            env: env.clone(),
            turns: Semaphore::new(TURNS),
        }
    }

    /// Waits for a turn, and runs `query` to its end.
    pub async fn run<T>(&self, query: impl Future<Output = T>) -> T {
        let mut query = pin!(query);
        let turn = self.turns.acquire().await;
        if let Ok(answer) = self.env.timeout(TURN_MAX, &mut query).await {
            return answer;
        }
        drop(turn);
        query.await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;

    #[tokio::test]
    async fn a_query_waits_for_its_turn_but_not_for_the_end_of_slow_queries() {
        let env = Env::real();
        let (pace, began) = (SurveyPace::new(&env), env.now());
        let all_started = tokio::sync::Barrier::new(TURNS + 1);
        join_all((0..=TURNS).map(|_| pace.run(all_started.wait()))).await;
        assert!(env.now().since(began) >= TURN_MAX);
    }
}
