//! Collects a snapshot of a program's metrics, and renders it as text. This module does no I/O.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeGaugeValue, EncodeMetric, GaugeValueEncoder, NoLabelSet, prometheus_text,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;
use redoubt_types::{Histogram, JournalName, Offset, version};
use std::fmt;
use std::time::Duration;

/// The value of a sample.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value {
    /// A count, a number of bytes, or a flag (1 or 0).
    Whole(u64),
    /// A duration in seconds.
    Seconds(f64),
}

impl From<u64> for Value {
    fn from(n: u64) -> Self {
        Value::Whole(n)
    }
}

impl From<bool> for Value {
    fn from(yes: bool) -> Self {
        Value::Whole(yes.into())
    }
}

impl From<Offset> for Value {
    fn from(offset: Offset) -> Self {
        Value::Whole(offset.get())
    }
}

impl From<Duration> for Value {
    fn from(d: Duration) -> Self {
        Value::Seconds(d.as_secs_f64())
    }
}

impl EncodeGaugeValue for Value {
    fn encode(&self, encoder: &mut GaugeValueEncoder<'_>) -> fmt::Result {
        match self {
            Value::Whole(n) => n.encode(encoder),
            Value::Seconds(s) => s.encode(encoder),
        }
    }
}

/// The names and values of a sample's labels.
type Labels = Vec<(&'static str, String)>;

#[derive(Clone, Debug)]
enum Sample {
    Gauge(Value),
    Counter(u64),
    Histogram { sum: f64, buckets: Vec<(f64, u64)> },
}

/// All samples of one name.
#[derive(Clone, Debug)]
struct Family {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    samples: Vec<(Labels, Sample)>,
}

/// A program's metrics at one moment. Unknown values are omitted.
#[derive(Debug)]
pub struct Page {
    program: &'static str,
    families: Vec<Family>,
}

impl Page {
    /// Creates an empty page. `program` is the prefix of every metric's name.
    pub fn of(program: &'static str) -> Self {
        Page {
            program,
            families: Vec::new(),
        }
    }

    /// Adds a value that can go up and down. The name ends with its unit, if it has one.
    pub fn gauge(&mut self, name: &'static str, help: &'static str, value: impl Into<Value>) {
        self.gauges(name, help, [(Vec::new(), value.into())]);
    }

    /// Adds a gauge if its value is known.
    pub fn gauge_if(&mut self, name: &'static str, help: &'static str, value: Option<impl Into<Value>>) {
        self.gauges(name, help, value.map(|value| (Vec::new(), value.into())));
    }

    /// Adds a gauge with several samples, which differ in their labels.
    pub fn gauges(
        &mut self,
        name: &'static str,
        help: &'static str,
        samples: impl IntoIterator<Item = (Labels, Value)>,
    ) {
        let samples = samples
            .into_iter()
            .map(|(labels, value)| (labels, Sample::Gauge(value)));
        self.add_family(name, help, MetricType::Gauge, samples.collect());
    }

    /// Adds a sample for each state in `states`: 1 for the state `current`, and 0 for the others. So a change of state adds or
    /// removes no series.
    pub fn state(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: &'static str,
        states: &[&str],
        current: &str,
    ) {
        let sample = |state: &&str| (vec![(label, (*state).to_owned())], (*state == current).into());
        self.gauges(name, help, states.iter().map(sample));
    }

    /// Adds a value that only grows while the program runs. The name gets the suffix `_total`.
    pub fn counter(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.counters(name, help, [(Vec::new(), value)]);
    }

    /// Adds a counter with several samples, which differ in their labels.
    pub fn counters(
        &mut self,
        name: &'static str,
        help: &'static str,
        samples: impl IntoIterator<Item = (Labels, u64)>,
    ) {
        let samples = samples
            .into_iter()
            .map(|(labels, value)| (labels, Sample::Counter(value)));
        self.add_family(name, help, MetricType::Counter, samples.collect());
    }

    /// Adds a histogram. Its series get the suffixes `_bucket`, `_sum` and `_count`.
    pub fn histogram(&mut self, name: &'static str, help: &'static str, histogram: &Histogram) {
        let (sum, buckets) = (histogram.sum(), histogram.buckets().collect());
        let samples = vec![(Vec::new(), Sample::Histogram { sum, buckets })];
        self.add_family(name, help, MetricType::Histogram, samples);
    }

    /// Adds the program's version and commit.
    #[must_use]
    pub fn with_version(mut self) -> Self {
        let labels = vec![
            ("version", version::NUMBER.to_owned()),
            ("commit", version::commit().unwrap_or("unknown").to_owned()),
        ];
        self.gauges(
            "build_info",
            "Always 1. The labels give the program's version and commit",
            [(labels, true.into())],
        );
        self
    }

    /// Labels every sample with the name of its journal. Samples of the journal `default` get no such label.
    #[must_use]
    pub fn of_journal(mut self, journal: &JournalName) -> Self {
        if !journal.is_default() {
            for (labels, _) in self.families.iter_mut().flat_map(|family| &mut family.samples) {
                labels.insert(0, ("journal", journal.to_string()));
            }
        }
        self
    }

    /// Adds the samples of `other`. Each must differ from this page's samples in at least one label.
    pub fn merge(&mut self, other: Page) {
        for family in other.families {
            match self.families.iter_mut().find(|known| known.name == family.name) {
                Some(known) => known.samples.extend(family.samples),
                None => self.families.push(family),
            }
        }
    }

    fn add_family(
        &mut self,
        name: &'static str,
        help: &'static str,
        kind: MetricType,
        samples: Vec<(Labels, Sample)>,
    ) {
        if !samples.is_empty() {
            self.families.push(Family {
                name,
                help,
                kind,
                samples,
            });
        }
    }

    /// Renders the page in the Prometheus text format.
    pub fn into_text(self) -> String {
        let mut registry = Registry::with_prefix(self.program);
        for family in self.families {
            registry.register_collector(Box::new(family));
        }
        let mut text = String::new();
        // Writing to a string can't fail.
        let _infallible = prometheus_text::encode(&mut text, &registry);
        text
    }
}

impl Collector for Family {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut metric = encoder.encode_descriptor(self.name, self.help, None, self.kind)?;
        for (labels, value) in &self.samples {
            let mut sample = metric.encode_family(labels)?;
            match value {
                Sample::Counter(n) => ConstCounter::new(*n).encode(sample)?,
                Sample::Gauge(value) => sample.encode_gauge(value)?,
                Sample::Histogram { sum, buckets } => {
                    let count = buckets.iter().map(|(_, count)| count).sum();
                    sample.encode_histogram::<NoLabelSet>(*sum, count, buckets, None)?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_histogram_has_cumulative_buckets_with_inclusive_bounds() {
        let histogram = Histogram::of_latencies();
        for microseconds in [100, 101, 9_999_799] {
            histogram.record_duration(Duration::from_micros(microseconds));
        }
        let mut page = Page::of("test");
        page.histogram("sync_seconds", "Syncs", &histogram);
        let text = page.into_text();
        for line in [
            "# TYPE test_sync_seconds histogram",
            r#"test_sync_seconds_bucket{le="0.0001"} 1"#,
            r#"test_sync_seconds_bucket{le="0.00025"} 2"#,
            r#"test_sync_seconds_bucket{le="+Inf"} 3"#,
            "test_sync_seconds_sum 10.0",
            "test_sync_seconds_count 3",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in {text}");
        }
    }

    #[test]
    fn a_page_is_in_the_prometheus_text_format() {
        let mut page = Page::of("redoubt_test");
        page.gauge("tail_offset_bytes", "Where it ends", Offset::new(u64::MAX));
        page.gauge("age_seconds", "How old it is", Duration::from_millis(1500));
        page.gauge_if("unknown", "Left out", None::<u64>);
        page.counter("folds", "How many there were", 3);
        page.state("role", "What it is", "role", &["leader", "follower"], "leader");
        let replica = |name: &str| vec![("replica", name.to_owned())];
        page.gauges("lag_bytes", "How far behind", [(replica("a\"b\n"), 7.into())]);
        let expected = "\
            # HELP redoubt_test_tail_offset_bytes Where it ends\n\
            # TYPE redoubt_test_tail_offset_bytes gauge\n\
            redoubt_test_tail_offset_bytes 18446744073709551615\n\
            # HELP redoubt_test_age_seconds How old it is\n\
            # TYPE redoubt_test_age_seconds gauge\n\
            redoubt_test_age_seconds 1.5\n\
            # HELP redoubt_test_folds_total How many there were\n\
            # TYPE redoubt_test_folds_total counter\n\
            redoubt_test_folds_total 3\n\
            # HELP redoubt_test_role What it is\n\
            # TYPE redoubt_test_role gauge\n\
            redoubt_test_role{role=\"leader\"} 1\n\
            redoubt_test_role{role=\"follower\"} 0\n\
            # HELP redoubt_test_lag_bytes How far behind\n\
            # TYPE redoubt_test_lag_bytes gauge\n\
            redoubt_test_lag_bytes{replica=\"a\\\"b\\n\"} 7\n";
        assert_eq!(page.into_text(), expected);
    }
}
