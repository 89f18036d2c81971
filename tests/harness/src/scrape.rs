//! Reads a program's metrics, as a monitoring system would.

use crate::words_of;
use std::collections::BTreeMap;

/// The samples of one scrape. Each key is the name and labels as printed: `redoubt_journal_role{role="leader"}`.
#[derive(Clone, Debug, Default)]
pub struct Scrape(BTreeMap<String, f64>);

impl Scrape {
    /// Fetches the metrics at `address` with `curl`.
    ///
    /// # Errors
    /// When the request fails, or the response is not in the Prometheus text format.
    pub async fn fetch(address: &str) -> Result<Scrape, String> {
        let mut curl = tokio::process::Command::new("curl");
        curl.args(words_of("--silent --show-error --fail --http1.1 --max-time 10"));
        let output = curl.arg(format!("http://{address}/metrics")).output().await;
        let output = output.map_err(|e| format!("curl: {e}"))?;
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        let text = String::from_utf8(output.stdout).map_err(|e| e.to_string())?;
        let mut samples = BTreeMap::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let sample = line
                .rsplit_once(' ')
                .and_then(|(name, value)| Some((name.to_owned(), value.parse().ok()?)));
            let (name, value) = sample.ok_or_else(|| format!("no sample: {line:?}"))?;
            if samples.insert(name, value).is_some() {
                return Err(format!("told twice: {line:?}"));
            }
        }
        Ok(Scrape(samples))
    }

    /// Returns a sample, if it exists.
    pub fn get(&self, name: &str) -> Option<f64> {
        self.0.get(name).copied()
    }

    /// Returns the sum of a metric's samples whose labels contain `label`.
    pub fn sum_of(&self, name: &str, label: &str) -> f64 {
        let is_wanted = |sample: &str| sample.split('{').next() == Some(name) && sample.contains(label);
        self.0
            .iter()
            .filter(|(sample, _)| is_wanted(sample))
            .map(|(_, value)| value)
            .sum()
    }

    /// Returns a sample that must exist.
    ///
    /// # Panics
    /// When the sample is missing.
    pub fn value(&self, name: &str) -> f64 {
        self.get(name)
            .unwrap_or_else(|| panic!("there is no {name} in {self:#?}"))
    }
}
