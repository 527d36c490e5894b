//! The report as one page, which needs no script and no other file.

use super::plot::{self, PlotLine, PlotTime};
use super::{ChaosReport, ChaosVerdict, ControlOutcome, LoadSecond, RestSample};
use crate::chaos::checks::finding::{ChaosCheck, CheckFinding};
use crate::chaos::checks::footprint::{self, DaemonFootprint};
use maud::{DOCTYPE, Markup, PreEscaped, html};
use std::collections::BTreeMap;

/// Seconds are merged until a line has about so many points.
const MAX_POINTS: usize = 900;

pub(super) fn render(report: &ChaosReport) -> Markup {
    let ends = report.load.iter().map(|second| second.at_s as f64);
    let ends = ends.chain(report.faults.iter().map(|f| f.at_s)).chain(report.rests.iter().map(|r| r.at_s));
    let faults = report.faults.iter().map(|fault| (fault.at_s, format!("{}: {}", fault.kind, fault.told)));
    let time = PlotTime { end_s: ends.fold(0.0, f64::max), faults: faults.collect() };
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "Quorate under chaos: " (report.verdict.name()) }
                style { (PreEscaped(include_str!("page.css"))) }
            }
            body {
                (summary(report))
                (checks(report))
                (controls(&report.controls))
                @if !report.load.is_empty() { (load(report, &time)) }
                @if let [start, .., end] = &report.rests[..] { (footprints(report, start, end, &time)) }
                (fault_list(report))
            }
        }
    }
}

fn mark(is_good: bool, text: &str) -> Markup {
    html! { span class=(if is_good { "good" } else { "bad" }) { (text) } }
}

fn summary(report: &ChaosReport) -> Markup {
    let checked = report.faults.iter().filter(|fault| fault.gap_ms.is_some()).count();
    let violations: usize = report.checks.values().map(|finding| finding.violations).sum();
    let caught = report.controls.iter().filter(|control| control.is_caught).count();
    html! {
        h1 { "Quorate under chaos: " (mark(report.verdict == ChaosVerdict::Passed, &report.verdict.name())) }
        p {
            "Faults healed and checked: " b { (checked) } ". "
            @if checked < report.faults.len() { "Healed, but not checked: " b { (report.faults.len() - checked) } ". " }
            "Violations: " b { (violations) } ". "
            "Controls caught: " b { (caught) " of " (report.controls.len()) } "."
        }
        @if let Some(error) = &report.error { pre.bad { (error) } }
        p { "This repeats the faults, though not the timing of real processes:" }
        pre { (report.command) }
        dl {
            dt { "seed" } dd { (report.seed) }
            @for (name, value) in &report.setup { dt { (name) } dd { (value) } }
        }
    }
}

fn examples(finding: &CheckFinding) -> Markup {
    html! { @for example in &finding.examples { pre { (example) } } }
}

fn checks(report: &ChaosReport) -> Markup {
    html! {
        h2 { "Checks" }
        div.wide { table {
            tr { th { "Claim" } th { "Examined" } th { "Violations" } }
            @for check in ChaosCheck::ALL {
                tr {
                    td { (check.claim()) }
                    @if let Some(finding) = report.checks.get(&check) {
                        td { @for (what, count) in &finding.examined { div { (count) " " (what) } } }
                        td { (mark(finding.violations == 0, &finding.violations.to_string())) }
                    } @else {
                        td colspan="2" { "not checked" }
                    }
                }
                @if let Some(finding) = report.checks.get(&check).filter(|finding| finding.violations > 0) {
                    tr { td colspan="3" { (examples(finding)) } }
                }
            }
        } }
    }
}

fn controls(controls: &[ControlOutcome]) -> Markup {
    html! {
        h2 { "Controls" }
        p {
            "A control runs the same clients and checks against a debug build with one mechanism turned off. "
            "It is caught only if they find a lost commit, a stale read or an anomaly."
            @if controls.is_empty() { " " b { "None has run." } }
        }
        @for control in controls {
            h3 {
                "Without the " (control.without) ": "
                (mark(control.is_caught, if control.is_caught { "caught" } else { "not caught" }))
            }
            p { (control.change) }
            ol { @for fault in &control.faults { li { (fault) } } }
            @for (check, finding) in &control.checks {
                details {
                    summary { (finding.violations) " against “" (check.claim()) "”" }
                    (examples(finding))
                }
            }
            @if let Some(error) = &control.error { p { "It ended with an error:" } pre { (error) } }
        }
    }
}

fn load(report: &ChaosReport, time: &PlotTime) -> Markup {
    let width = report.load.len().div_ceil(MAX_POINTS);
    let line = |name: &str, value: fn(&[LoadSecond]) -> Option<f64>| {
        let mut stretches = Vec::new();
        for batch in report.load.chunk_by(|a, b| a.at_s + 1 == b.at_s) {
            let points =
                Vec::from_iter(batch.chunks(width).map(|part| Some((part[0].at_s as f64, value(part)?))));
            stretches
                .extend(points.split(Option::is_none).map(|run| run.iter().flatten().copied().collect()));
        }
        stretches.retain(|stretch: &Vec<_>| !stretch.is_empty());
        PlotLine { name: name.to_owned(), stretches }
    };
    fn sum(part: &[LoadSecond], of: fn(&LoadSecond) -> u64) -> Option<f64> {
        Some(part.iter().map(of).sum::<u64>() as f64).filter(|sum| *sum > 0.0)
    }
    let commits = line("commits", |part| Some(sum(part, |s| s.commits).unwrap_or(0.0) / part.len() as f64));
    let mean = line("mean", |part| Some(sum(part, |s| s.latency_sum_us)? / sum(part, |s| s.commits)? / 1e3));
    let longest = line("longest", |part| {
        part.iter().map(|s| s.latency_max_us).max().filter(|us| *us > 0).map(|us| us as f64 / 1e3)
    });
    let (mut gaps, mut heals) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
    for fault in &report.faults {
        gaps.entry(fault.kind).or_default().extend(fault.gap_ms.map(|ms| ms as f64));
        heals.entry(fault.kind).or_default().push(fault.healed_ms as f64);
    }
    html! {
        h2 { "Load" }
        p {
            "The ledger's writers pause after each commit, so this shows interruptions and not capacity. A point covers "
            (width) " s, and red marks are the starts of faults. Between batches of faults, no client runs."
        }
        (time.plot("Commits per second", &[commits], false, false))
        (time.plot("Commit latency in ms", &[mean, longest], true, false))
        (plot::dots("The longest time without a commit, for each fault", &gaps))
        (plot::dots("From the end of each fault until the cluster was whole", &heals))
    }
}

fn footprints(report: &ChaosReport, start: &RestSample, end: &RestSample, time: &PlotTime) -> Markup {
    let born = |rest: &RestSample, daemon: &DaemonFootprint| rest.at_s - daemon.age_s as f64;
    let lines = |value: fn(&DaemonFootprint) -> f64| {
        let line = |node: &String| {
            let samples = report
                .rests
                .iter()
                .filter_map(|rest| Some((rest, rest.daemons.iter().find(|d| d.node == *node)?)));
            let samples = Vec::from_iter(samples);
            let lives = samples.chunk_by(|(earlier, _), (rest, daemon)| born(rest, daemon) < earlier.at_s);
            let stretches =
                lives.map(|life| life.iter().map(|(rest, one)| (rest.at_s, value(one))).collect());
            PlotLine { name: node.clone(), stretches: stretches.collect() }
        };
        Vec::from_iter(end.daemons.iter().map(|daemon| line(&daemon.node)))
    };
    let cells = |before: [u64; 2], after: [u64; 2]| {
        html! { td { (mib(before[0])) " → " (mib(after[0])) } td { (before[1]) " → " (after[1]) } }
    };
    let limits = footprint::limits(&start.daemons);
    html! {
        h2 { "Memory and descriptors" }
        p {
            "Each daemon is measured between batches, without clients. One that was restarted begins afresh, and so does "
            "its line. Roles move between daemons, so the check compares their sum."
        }
        div.wide { table {
            tr { th { "Daemon" } th { "Age at the end" } th { "Faults lived through" } th { "MiB" } th { "Descriptors" } }
            @for (before, after) in start.daemons.iter().zip(&end.daemons) {
                tr {
                    td { (after.node) }
                    td { (after.age_s) " s" }
                    td { (report.faults.iter().filter(|f| (born(end, after)..end.at_s).contains(&f.at_s)).count()) }
                    (cells([before.memory_kib, before.descriptors], [after.memory_kib, after.descriptors]))
                }
            }
            tr { th colspan="3" { "Sum" } (cells(footprint::sums(&start.daemons), footprint::sums(&end.daemons))) }
            tr { th colspan="3" { "Limit" } td { (mib(limits[0])) } td { (limits[1]) } }
        } }
        (time.plot("Anonymous resident memory in MiB", &lines(|one| one.memory_kib as f64 / 1024.0), false, true))
        (time.plot("Open descriptors", &lines(|one| one.descriptors as f64), false, true))
    }
}

fn mib(kib: u64) -> String {
    format!("{:.1}", kib as f64 / 1024.0)
}

fn fault_list(report: &ChaosReport) -> Markup {
    html! {
        h2 { "Faults" }
        details.wide {
            summary { "All " (report.faults.len()) ", with what each did" }
            table {
                tr { th { "Number" } th { "Second" } th { "Kind" } th { "Gap in ms" } th { "What happened" } }
                @for (number, fault) in (1..).zip(&report.faults) {
                    tr {
                        td { (number) } td { (fault.at_s.round()) } td { (fault.kind) }
                        td { @if let Some(ms) = fault.gap_ms { (ms) } @else { "not checked" } }
                        td { (fault.told) }
                    }
                }
            }
        }
    }
}
