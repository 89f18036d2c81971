//! Passes an administrator's order for a repair to one replay, and its state back. This module is pure.
//!
//! The administrator's program repeats its order, and the replay repeats its state. So a new leader learns both again. Two replays may then
//! work on one order, which is as safe as two compactions.

use redoubt_proto::v1::{self, RepairOrder, RepairState};
use redoubt_types::BootTime;
use std::time::Duration;

/// An order ends this long after its last repetition, so consent does not outlast the command that gave it.
const ORDER_KEPT_FOR: Duration = Duration::from_secs(10);
/// A replay that has been silent this long has stopped.
const SILENCE_MAX: Duration = Duration::from_secs(10);

struct OpenOrder {
    order: RepairOrder,
    repeated_at: BootTime,
    /// The replay that has taken the order, and the time of its last report.
    taker: Option<(u64, BootTime)>,
    state: RepairState,
}

/// The leader's one order.
#[derive(Default)]
pub(crate) struct Orders(Option<OpenOrder>);

impl Orders {
    fn current(&mut self, now: BootTime) -> Option<&mut OpenOrder> {
        self.0
            .take_if(|open| now.since(open.repeated_at) > ORDER_KEPT_FOR);
        self.0.as_mut()
    }

    /// Whether there is an order.
    pub(crate) fn has_order(&mut self, now: BootTime) -> bool {
        self.current(now).is_some()
    }

    /// Whether `order` has been placed already.
    pub(crate) fn knows(&mut self, order: &RepairOrder, now: BootTime) -> bool {
        self.current(now).is_some_and(|open| open.order == *order)
    }

    /// Places or repeats `order`, and returns its state. Returns `None` while a replay works on another order.
    pub(crate) fn place(&mut self, order: RepairOrder, now: BootTime) -> Option<RepairState> {
        match self.current(now) {
            Some(open) if open.order == order => {}
            Some(open) if open.taker.is_some() && open.state.result.is_none() => return None,
            _ => self.0 = None,
        }
        let open = self.0.get_or_insert_with(|| OpenOrder {
            order,
            repeated_at: now,
            taker: None,
            state: RepairState::default(),
        });
        open.repeated_at = now;
        if open.taker.is_some_and(|(_, at)| now.since(at) > SILENCE_MAX) {
            let why = "the replay has stopped reporting: check that it runs, and repeat the command";
            let result = v1::RepairResult {
                failure: Some(why.to_owned()),
                ..Default::default()
            };
            open.state.result.get_or_insert(result);
        }
        Some(open.state.clone())
    }

    /// Records a replay's report. The first replay that can do the order's task gets the order.
    pub(crate) fn hear(
        &mut self,
        report: v1::ReportRepairRequest,
        now: BootTime,
    ) -> v1::ReportRepairResponse {
        let mut response = v1::ReportRepairResponse::default();
        let Some(open) = self.current(now) else {
            return response;
        };
        let has_taken = report.taken == open.order.id;
        let may_take = has_taken || report.tasks.contains(&open.order.task);
        if open.state.result.is_none() && open.taker.map_or(may_take, |(taker, _)| taker == report.holder) {
            let state = report.state.unwrap_or_default();
            match has_taken {
                true => open.state = state,
                false => open.state.replay = state.replay,
            }
            (open.taker, response.order) = (Some((report.holder, now)), Some(open.order));
        }
        if (open.state.result.as_ref()).is_some_and(|it| it.failure.is_none() && !it.master_differs) {
            response.settled = open.order.id;
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> BootTime {
        BootTime::new(Duration::from_secs(seconds))
    }

    fn order(id: u64) -> RepairOrder {
        let mut order = RepairOrder::default();
        (order.id, order.task) = (id, v1::RepairTask::BaseFromMaster.into());
        order
    }

    fn report(holder: u64, is_able: bool, done: Option<u64>) -> v1::ReportRepairRequest {
        let mut report = v1::ReportRepairRequest {
            holder,
            taken: done.unwrap_or(0),
            ..Default::default()
        };
        report.tasks.extend(is_able.then_some(order(0).task));
        report.state.get_or_insert_default().result = done.map(|_| v1::RepairResult::default());
        report
    }

    #[test]
    fn one_able_replay_gets_the_order_and_an_earlier_result_does_not_end_it() {
        let mut orders = Orders::default();
        orders.place(order(5), at(0)).unwrap();
        orders
            .place(order(7), at(0))
            .expect("no replay has taken the first order");
        assert_eq!(orders.hear(report(1, false, None), at(0)).order, None);
        assert_eq!(orders.hear(report(2, true, Some(6)), at(0)).order, Some(order(7)));
        assert_eq!(orders.hear(report(3, true, None), at(0)).order, None);
        assert_eq!(orders.place(order(7), at(1)).unwrap().result, None);
        assert_eq!(orders.place(order(8), at(1)), None);
        orders.hear(report(2, true, Some(7)), at(2));
        assert_eq!(orders.hear(report(3, true, None), at(2)).settled, 7);
        assert!(orders.place(order(7), at(2)).unwrap().result.is_some());
        assert_eq!(orders.place(order(8), at(2)), Some(RepairState::default()));
    }

    #[test]
    fn an_order_ends_without_its_administrator_and_fails_without_its_replay() {
        let mut orders = Orders::default();
        orders.place(order(7), at(0));
        assert_eq!(orders.hear(report(1, true, None), at(11)).order, None);
        orders.place(order(7), at(20));
        orders.hear(report(1, true, None), at(20));
        assert_eq!(orders.place(order(7), at(26)).unwrap().result, None);
        let result = orders.place(order(7), at(32)).unwrap().result;
        assert!(result.unwrap().failure.is_some());
    }
}
