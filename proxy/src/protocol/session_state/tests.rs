#![allow(clippy::unwrap_used)]
use super::*;

fn does(effects: Effects) -> TextAnalysis {
    TextAnalysis { effects, ..TextAnalysis::default() }
}

fn sets(name: &str) -> TextAnalysis {
    TextAnalysis { settings: vec![name.as_bytes().into()], ..does(Effects::SETTINGS) }
}

#[test]
fn what_may_have_changed_is_asked_for_and_then_known() {
    let mut state = SessionState::default();
    state.executed(&does(Effects::NONE));
    state.settle(false);
    assert!(!state.is_stale() && !state.holds() && state.describe().is_none());
    state.executed(&sets("app.tenant"));
    assert!(state.describe().is_none(), "its client knows of nothing");
    state.answered();
    assert!(!state.is_stale(), "not while the transaction may still end either way");
    assert!(state.describe().is_some());
    assert_eq!(state.describe_after_abort(), None, "it is taken back");
    state.settle(false);
    assert!(state.is_stale());
    let asks = state.start_query().clone();
    assert_eq!((asks.kinds, asks.names), (Effects::SETTINGS, vec![b"app.tenant"[..].into()]));
    let mut answer = BackendState::default();
    answer.settings.set(b"app.tenant", b"7");
    state.learn(Some(answer), &ReadingStyle::default());
    assert!(!state.is_stale() && !state.holds());
    assert_eq!(state.settings().get(b"app.tenant"), Some(&b"7"[..]));
}

#[test]
fn what_the_session_holds_is_asked_for_when_it_may_have_ended() {
    let mut state = SessionState::default();
    state.executed(&does(Effects::ENDS));
    state.settle(false);
    assert!(!state.is_stale(), "there was nothing");
    state.executed(&does(Effects::LOCK));
    state.answered();
    assert!(state.describe_after_abort().is_some(), "a lock of the session outlives its transaction");
    state.settle(false);
    assert_eq!(state.start_query().kinds, Effects::LOCK);
    state.learn(
        Some(BackendState { lock: Some(b"0, 7"[..].into()), ..BackendState::default() }),
        &ReadingStyle::default(),
    );
    assert_eq!(state.describe().as_deref(), Some("the advisory lock \"0, 7\""));
    state.executed(&does(Effects::ENDS));
    state.settle(false);
    assert!(state.is_stale() && state.start_query().kinds.has(Effects::LOCK));
    state.learn(Some(BackendState::default()), &ReadingStyle::default());
    assert!(!state.holds());
}

#[test]
fn unqueryable_state_pins_the_session() {
    let mut state = SessionState::default();
    state.executed(&does(Effects::LIBRARY.with(Effects::LISTEN)));
    state.settle(false);
    state.start_query();
    state.learn(Some(BackendState::default()), &ReadingStyle::default());
    assert_eq!(state.describe().as_deref(), Some("a library made available by LOAD"));
    state.discarded_all();
    assert!(state.describe().is_none());
    state.executed(&does(Effects::LISTEN));
    state.settle(false);
    for _ in 0..MAX_QUERY_ATTEMPTS {
        assert!(state.is_stale());
        state.start_query();
        state.learn(None, &ReadingStyle::default());
    }
    assert!(
        state.describe().is_some() && !state.is_stale(),
        "a server that does not say is not asked for ever"
    );
}

#[test]
fn using_lastval_pins_the_session_after_inserts() {
    let mut state = SessionState::default();
    state.executed(&does(Effects::SEQUENCE));
    state.settle(false);
    assert!(!state.holds(), "nobody asks");
    state.executed(&does(Effects::LAST_VALUE));
    state.settle(false);
    assert!(state.holds());
    state.moved();
    assert!(!state.holds(), "there are none at the next server");
}

#[test]
fn a_reset_goes_back_to_what_the_client_has_started_with() {
    let mut start = SessionSettings::default();
    start.set(b"timezone", b"CET");
    let mut state = SessionState::default();
    state.start_with(start.clone());
    assert!(!state.holds());
    let resets = TextAnalysis { effects: Effects::SETTINGS.with(Effects::ENDS), ..sets("timezone") };
    state.executed(&resets);
    state.settle(false);
    let asks = state.start_query();
    assert_eq!(asks.kinds, Effects::SETTINGS.with(Effects::ENDS));
    assert_eq!(asks.resets, [Box::from(&b"timezone"[..])]);
    let mut answer = BackendState::default();
    answer.settings.set(b"timezone", b"UTC");
    answer.reset.insert(b"timezone"[..].into());
    state.learn(Some(answer.clone()), &ReadingStyle::default());
    assert_eq!(*state.settings(), start);
    assert_eq!(state.settings_on_server().get(b"timezone"), Some(&b"UTC"[..]));
    // The server still lacks it when something else has changed.
    state.executed(&sets("work_mem"));
    state.settle(false);
    state.start_query();
    let mut other = BackendState::default();
    other.settings.set(b"work_mem", b"1MB");
    state.learn(Some(other), &ReadingStyle::default());
    assert_eq!(state.missing_on_server(), [(&b"timezone"[..], &b"CET"[..])]);
    state.mark_settings_restored();
    // Only the server knows whether it was set again or the reset was rolled back.
    state.executed(&resets);
    state.settle(false);
    state.start_query();
    answer.reset.clear();
    state.learn(Some(answer), &ReadingStyle::default());
    assert_eq!(state.settings().get(b"timezone"), Some(&b"UTC"[..]));
    assert!(!state.misses_settings());
    state.discarded_all();
    assert!(*state.settings() == start && state.settings_on_server().is_empty());
}

#[test]
fn an_explicit_role_none_is_remembered() {
    let none = || {
        let mut answer = BackendState::default();
        answer.settings.set(b"role", b"none");
        Some(answer)
    };
    let mut state = SessionState::default();
    state.executed(&sets("work_mem"));
    state.settle(false);
    state.start_query();
    state.learn(none(), &ReadingStyle::default());
    assert_eq!(state.settings().get(b"role"), None, "it never was set");
    state.executed(&sets("role"));
    state.settle(false);
    assert!(state.start_query().role);
    state.learn(none(), &ReadingStyle::default());
    assert_eq!(state.settings().get(b"role"), Some(&b"none"[..]));
}

#[test]
fn what_has_failed_has_set_nothing() {
    let mut state = SessionState::default();
    for (may_have_committed, holds) in [(false, false), (true, true)] {
        state.executed(&does(Effects::ANY_SETTING));
        state.request_failed();
        state.settle(may_have_committed);
        assert!(state.start_query().kinds.has(Effects::ANY_SETTING));
        state.learn(Some(BackendState::default()), &ReadingStyle::default());
        assert_eq!(state.holds(), holds);
    }
}

#[test]
fn a_variable_of_a_failed_statement_is_queried() {
    let mut state = SessionState::default();
    state.executed(&TextAnalysis { placeholders: vec![b"claim.sub"[..].into()], ..TextAnalysis::default() });
    state.request_failed();
    state.settle(false);
    assert!(state.is_stale());
    assert_eq!(state.start_query().names, [Box::from(&b"claim.sub"[..])]);
    state.learn(Some(BackendState::default()), &ReadingStyle::default());
    assert_eq!(state.settings().get(b"claim.sub"), None);
}

#[test]
fn a_local_setting_leaves_an_empty_variable() {
    let mut state = SessionState::default();
    state.executed(&TextAnalysis { placeholders: vec![b"claim.sub"[..].into()], ..TextAnalysis::default() });
    state.settle(false);
    assert!(!state.is_stale() && !state.holds());
    assert_eq!(state.settings().get(b"claim.sub"), Some(&b""[..]));
}

#[test]
fn what_a_chained_commit_has_set_is_not_taken_back_with_the_next_transaction() {
    let mut state = SessionState::default();
    state.executed(&does(Effects::SETTINGS));
    state.answered();
    assert!(state.describe_after_abort().is_none());
    state.chained();
    state.executed(&does(Effects::LISTEN));
    state.answered();
    assert_eq!(state.describe_after_abort().as_deref(), Some("perhaps settings"));
}

#[test]
fn rolled_back_changes_do_not_pin() {
    let mut state = SessionState::default();
    state.executed(&does(Effects::ANY_SETTING.with(Effects::TEMPORARY).with(Effects::LOCK)));
    state.answered();
    state.rolled_back();
    state.settle(false);
    assert!(state.is_unclean());
    let asks = state.start_query();
    assert!(asks.kinds.has(Effects::LOCK) && !asks.kinds.has(Effects::TEMPORARY));
    state.learn(Some(BackendState::default()), &ReadingStyle::default());
    assert!(!state.holds());
    state.executed(&does(Effects::ANY_SETTING));
    state.done_nothing();
    state.chained();
    state.settle(false);
    state.start_query();
    state.learn(Some(BackendState::default()), &ReadingStyle::default());
    assert!(!state.holds());
}
