use super::*;

fn saved(mut report: ChaosReport) -> (String, serde_json::Value) {
    let directory = tempfile::tempdir().unwrap();
    report.directory = Some(directory.path().to_owned());
    report.save().unwrap();
    let read = |name| std::fs::read_to_string(directory.path().join(name)).unwrap();
    (read("report.html"), serde_json::from_str(&read("report.json")).unwrap())
}

#[test]
fn a_run_that_never_began_claims_nothing() {
    let (page, json) = saved(ChaosReport::default());
    assert_eq!(json["verdict"], "unfinished");
    assert_eq!(page.matches("not checked").count(), ChaosCheck::ALL.len());
}

#[test]
fn a_violation_fails_the_run_and_is_shown_as_text() {
    let mut report = ChaosReport::default();
    report.add([(ChaosCheck::Tenants, CheckFinding::of("reads", 9, vec!["<script>".to_owned(); 500]))]);
    report.verify().unwrap_err();
    let (page, json) = saved(report);
    assert!(page.matches("&lt;script&gt;").count() == 10 && !page.contains("<script"));
    assert_eq!(json["checks"]["tenants"]["violations"], 500);
}

#[test]
fn a_control_that_only_met_an_error_fails_the_run() {
    let (faults, checks, error) = (Vec::new(), BTreeMap::new(), Some("no login".to_owned()));
    let control = ControlOutcome { without: "lease", change: "", is_caught: false, faults, checks, error };
    let error = ChaosReport { controls: vec![control], ..ChaosReport::default() }.verify().unwrap_err();
    assert_eq!(error.to_string(), "the control without the lease was not caught: no login");
}

#[test]
fn only_whole_seconds_count_and_silent_ones_too() {
    let mut report = ChaosReport::default();
    let commits = [0..=100, 600_000..=700_000, 500_000..=800_000, 0..=2_600_000];
    report.add_load(10 * SECOND + SECOND / 2, 3 * SECOND, commits.iter());
    let busy = LoadSecond { at_s: 11, commits: 2, latency_sum_us: 400_000, latency_max_us: 300_000 };
    assert_eq!(report.load, [busy, LoadSecond { at_s: 12, ..LoadSecond::default() }]);
}

#[test]
fn the_page_of_many_hours_stays_small() {
    let mut report = ChaosReport::default();
    let commits = Vec::from_iter((0..36_000).map(|second| second * SECOND..=second * SECOND + 5_000));
    report.add_load(0, 36_000 * SECOND, commits.iter());
    for number in 0..1_000 {
        report.add_fault("kill-all", number * 36 * SECOND, Duration::ZERO, "killed n1".to_owned());
    }
    let (page, _) = saved(report);
    assert!(page.len() < 500_000 && page.contains("covers 40 s") && !page.contains("NaN"), "{}", page.len());
}
