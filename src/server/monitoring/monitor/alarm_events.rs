//! Records an event when an alarm is raised or cleared.

use kvstore_core::telemetry::alarms::Alarm;
use kvstore_db::node::events::{Event, EventKind};

/// The alarms whose last event says that they are raised.
#[derive(Default)]
pub(super) struct AlarmEvents(Vec<Alarm>);

impl AlarmEvents {
    /// Returns the events for the changes since the last call, given the `raised` alarms.
    pub(super) fn update(&mut self, raised: &[Alarm]) -> Vec<Event> {
        let before = std::mem::replace(&mut self.0, raised.to_vec());
        let lacks = |alarms: &[Alarm], alarm: &Alarm| alarms.iter().all(|it| it.name != alarm.name);

        let cleared = before.iter().filter(|alarm| lacks(raised, alarm));
        let new = raised.iter().filter(|alarm| lacks(&before, alarm));
        cleared.map(|it| event(it, "cleared")).chain(new.map(|it| event(it, "raised"))).collect()
    }
}

fn event(alarm: &Alarm, change: &str) -> Event {
    Event::new(EventKind::Alarm, &format!("{} was {change}: {}", alarm.name, alarm.text))
        .with("alarm", alarm.name)
        .with("severity", alarm.severity.as_str())
        .with("change", change)
}

#[cfg(test)]
mod tests {
    use kvstore_core::telemetry::alarms::Severity;

    use super::*;

    #[test]
    fn only_raising_and_clearing_are_events() {
        let alarm = |text: &str| Alarm {
            name: "slow_disk",
            severity: Severity::Warn,
            text: text.to_owned(),
            remedy: "",
        };
        let mut events = AlarmEvents::default();
        let mut texts = |raised: &[Alarm]| {
            events.update(raised).into_iter().map(|it| it.text).collect::<Vec<_>>()
        };

        assert_eq!(texts(&[alarm("1 s")]), ["slow_disk was raised: 1 s"]);
        assert_eq!(texts(&[alarm("2 s")]), [""; 0]);
        assert_eq!(texts(&[]), ["slow_disk was cleared: 2 s"]);
    }
}
