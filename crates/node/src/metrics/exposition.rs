//! Prometheus's text format, for series that come and go with their databases. The recorder would keep them for ever.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};

pub struct SeriesSpec {
    pub name: &'static str,
    /// gauge, counter or histogram.
    pub kind: &'static str,
    pub labels: &'static [&'static str],
    pub help: &'static str,
}

/// The samples of each series stand together, in whatever order they were added.
#[derive(Default)]
pub struct Exposition(BTreeMap<&'static str, String>);

impl Exposition {
    /// `labels`: the values, in the order of the series' names.
    pub fn add(&mut self, series: &SeriesSpec, labels: &[&str], value: impl Display) {
        self.sample(series, "", labels, None, value);
    }

    /// `classes`: how many observations are at most each bound and above the one before; one more for the rest.
    pub fn add_histogram(
        &mut self,
        series: &SeriesSpec,
        labels: &[&str],
        bounds: &[f64],
        classes: &[u64],
        sum: f64,
    ) {
        let mut count = 0;
        for (at, class) in classes.iter().enumerate() {
            count += class;
            let bound = bounds.get(at).map_or("+Inf".to_owned(), f64::to_string);
            self.sample(series, "_bucket", labels, Some(&bound), count);
        }
        self.sample(series, "_sum", labels, None, sum);
        self.sample(series, "_count", labels, None, count);
    }

    fn sample(
        &mut self,
        series: &SeriesSpec,
        suffix: &str,
        labels: &[&str],
        bound: Option<&str>,
        value: impl Display,
    ) {
        let SeriesSpec { name, kind, help, .. } = series;
        let text =
            self.0.entry(name).or_insert_with(|| format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
        let pairs =
            series.labels.iter().copied().zip(labels.iter().copied()).chain(bound.map(|le| ("le", le)));
        let quoted = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        let pairs = Vec::from_iter(pairs.map(|(label, value)| format!("{label}=\"{}\"", quoted(value))));
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{name}{suffix}{{{}}} {value}", pairs.join(","));
    }

    pub fn into_text(self) -> String {
        self.0.into_values().map(|series| series + "\n").collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_add_up_and_a_label_stays_text() {
        let mut page = Exposition::default();
        let series = SeriesSpec { name: "t", kind: "histogram", labels: &["d"], help: "Time." };
        page.add_histogram(&series, &["a\"\n"], &[0.5], &[2, 1], 1.25);
        let expected = r#"# HELP t Time.
# TYPE t histogram
t_bucket{d="a\"\n",le="0.5"} 2
t_bucket{d="a\"\n",le="+Inf"} 3
t_sum{d="a\"\n"} 1.25
t_count{d="a\"\n"} 3

"#;
        assert_eq!(page.into_text(), expected);
    }
}
