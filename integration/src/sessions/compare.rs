//! Decides whether a reply of Quorate is correct: equal to plain PostgreSQL's, or a permitted error that
//! names a loss.
//!
//! Errors are classified before the request goes to plain PostgreSQL, because the loss must be mirrored
//! there: a lost transaction is rolled back, a lost session reconnects.

use super::program::{Ask, Fault, Mode, Segment};
use super::reply::{Answer, Problem, Word};

/// Words by which an error names session state that cannot move to another backend.
const UNMOVABLE: [&str; 6] = ["temporary", "cursor", "lock", "load", "random", "names are not known"];
/// State that can be restored, unless the backend died before the proxy read it.
const MOVABLE: [&str; 4] = ["listen", "prepare", "statement", "setting"];

/// A client's exposure to faults before a segment is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    pub shares: bool,
    /// The worst fault since the client connected.
    pub struck: Option<Fault>,
    /// A fault hit the open transaction, and the client has no error yet.
    pub transaction_struck: bool,
    /// The fault during this segment.
    pub meanwhile: Option<Fault>,
    /// The manual says that the segment is refused.
    pub refusable: bool,
}

impl Standing {
    pub fn new(mode: Mode) -> Standing {
        Standing { shares: mode == Mode::Transaction, ..Standing::default() }
    }

    fn worst(self) -> Option<Fault> {
        self.struck.max(self.meanwhile)
    }
}

/// The loss that a permitted error reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// 40001.
    Transaction,
    /// 08007: the statement's outcome is unknown.
    Certainty,
    /// 57P01 that names what the session held, or 08007 where a statement was in flight too.
    Session,
    /// 55000: the state of `lastval` and `currval`.
    LastValue,
    /// 0A000, 42501: no loss; the statement is refused.
    Refused,
}

impl Loss {
    pub fn code(self) -> &'static str {
        match self {
            Loss::Transaction => "40001",
            Loss::Certainty => "08007",
            Loss::Session => "57P01",
            Loss::LastValue => "55000",
            Loss::Refused => "0A000",
        }
    }
}

/// Returns the loss if the reply is a permitted error. Any other reply must equal plain PostgreSQL's.
pub fn honest(standing: Standing, answer: &Answer) -> Option<Loss> {
    let problem = answer.problem()?;
    let loss = match problem.code.as_str() {
        "40001" if standing.transaction_struck || standing.meanwhile == Some(Fault::Kill) => {
            Loss::Transaction
        }
        // The same error may also report the end of the session.
        "08007" if standing.meanwhile == Some(Fault::Kill) => {
            if answer.status().is_none() && names_state(problem, Fault::Kill) {
                Loss::Session
            } else {
                Loss::Certainty
            }
        }
        "3B001" if standing.struck.is_some() && problem.detail.contains("lost with its server") => {
            Loss::Transaction
        }
        "57P01" if standing.worst().is_some_and(|fault| names_state(problem, fault)) => Loss::Session,
        "55000" if (standing.shares || standing.struck.is_some()) && is_of_last_value(problem) => {
            Loss::LastValue
        }
        "0A000" if standing.refusable => Loss::Refused,
        // Plain PostgreSQL lets any user update it.
        "42501" if problem.message.ends_with("pg_settings") => Loss::Refused,
        _ => return None,
    };
    // Only the loss of the session ends the connection.
    ((loss == Loss::Session) == answer.status().is_none()).then_some(loss)
}

/// The Parse messages that completed in a failed segment. A later error does not undo them.
pub fn prepared(segment: &Segment, answer: &Answer) -> Option<Segment> {
    let count =
        answer.words.iter().filter(|word| matches!(word, Word::Said(text) if text == "parsed")).count();
    let parses = segment.asks.iter().filter(|ask| matches!(ask, Ask::Parse { .. }));
    (count > 0).then(|| Segment::batch(parses.take(count).cloned()))
}

fn names_state(problem: &Problem, fault: Fault) -> bool {
    let told = format!("{} {}", problem.message, problem.detail).to_lowercase();
    // A client that is cut off within a transaction may have just changed its state.
    let asked_too_late = fault == Fault::Kill || told.contains("took too long to wait for");
    // "already exists" means that the proxy restored something twice, which is a bug.
    !problem.detail.is_empty()
        && !told.contains("already exists")
        && (UNMOVABLE.iter().any(|word| told.contains(word))
            || asked_too_late && MOVABLE.iter().any(|word| told.contains(word)))
}

fn is_of_last_value(problem: &Problem) -> bool {
    (problem.message.starts_with("lastval ") || problem.message.starts_with("currval "))
        && problem.message.contains("is not yet defined in this session")
}

/// Describes the first difference.
pub fn difference(quorate: &Answer, plain: &Answer) -> Option<String> {
    let pairs = quorate.words.iter().zip(&plain.words);
    if let Some((one, other)) = pairs.clone().find(|(one, other)| one != other) {
        return Some(format!("{one:?} is not {other:?}", one = one.to_string(), other = other.to_string()));
    }
    if quorate.words.len() != plain.words.len() {
        return Some(format!("{} messages are not {}", quorate.words.len(), plain.words.len()));
    }
    let differs = |(name, value): &(&String, &String)| quorate.reported.get(*name) != Some(*value);
    let (name, value) = plain.reported.iter().find(differs)?;
    Some(format!("the client knows {name} as {:?}, not {value:?}", quorate.reported.get(name)))
}

/// Describes a notification that only one side received. `excused` accepts those that a fault may have lost.
pub fn misheard(quorate: &[String], plain: &[String], excused: impl Fn(&str) -> bool) -> Option<String> {
    let mut left = plain.iter();
    for heard in quorate {
        // Skipped notifications must be excused.
        loop {
            match left.next() {
                Some(next) if next == heard => break,
                Some(next) if excused(next) => {}
                Some(next) => return Some(format!("notified of {heard:?} where {next:?} was due")),
                None => {
                    return Some(format!("notified of {heard:?}, which plain PostgreSQL did not deliver"));
                }
            }
        }
    }
    left.find(|next| !excused(next)).map(|next| format!("not notified of {next:?}"))
}

/// Whether the notification of step `mark` may be lost, because a fault lies between it and the listener's
/// nearest step. Notifications are not queued for a session without a backend.
pub fn may_miss(mark: usize, steps: &[usize], faults: &[usize]) -> bool {
    faults.iter().any(|fault| {
        let (from, to) = if mark <= *fault { (mark + 1, *fault) } else { (*fault, mark) };
        !steps.iter().any(|step| (from..to).contains(step))
    })
}

/// Whether a reply has rows or an error. Bare acknowledgements do not count as compared.
pub fn tells(answer: &Answer) -> bool {
    answer.words.iter().any(|word| match word {
        Word::Said(text) => text.starts_with("row ") || text.starts_with("copied "),
        Word::Failed(_) => true,
        Word::Ready(_) | Word::Closed => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(words: &[Word]) -> Answer {
        Answer { words: words.to_vec(), reported: [("DateStyle".to_owned(), "ISO, MDY".to_owned())].into() }
    }

    fn row(value: &str) -> Answer {
        let words = [format!("row {value}"), "SELECT 1".to_owned()].map(Word::Said);
        answer(&[words.as_slice(), &[Word::Ready('I')]].concat())
    }

    fn failed(code: &str, message: &str, detail: &str, end: Word) -> Answer {
        let [code, message, detail] = [code, message, detail].map(str::to_owned);
        answer(&[Word::Failed(Problem { severity: "ERROR".to_owned(), code, message, detail }), end])
    }

    const KILLED: Standing = Standing {
        shares: false,
        struck: Some(Fault::Kill),
        transaction_struck: false,
        meanwhile: Some(Fault::Kill),
        refusable: false,
    };

    #[test]
    fn a_planted_answer_is_caught() {
        assert_eq!(difference(&row("c1"), &row("c1")), None);
        let told = difference(&row("c2"), &row("c1")).unwrap();
        assert!(told.contains("c2"), "{told}");
        let short = answer(&row("c1").words[1..]);
        assert!(difference(&short, &row("c1")).is_some());
        assert!(difference(&answer(&row("c1").words[..2]), &row("c1")).is_some());
        let mut other = row("c1");
        other.reported.insert("DateStyle".to_owned(), "German".to_owned());
        assert!(difference(&other, &row("c1")).unwrap().contains("German"));
    }

    #[test]
    fn an_error_is_permitted_only_where_something_was_lost() {
        let calm = Standing::new(Mode::Session);
        let ready = Word::Ready('I');
        let lost = failed("40001", "the transaction was lost", "", Word::Ready('E'));
        assert_eq!(honest(calm, &lost), None);
        assert_eq!(honest(Standing { transaction_struck: true, ..calm }, &lost), Some(Loss::Transaction));
        let unknown = failed("08007", "gone", "unknown", ready.clone());
        assert_eq!(honest(KILLED, &unknown), Some(Loss::Certainty));
        let moved = Standing { meanwhile: Some(Fault::Switchover), ..KILLED };
        assert_eq!(honest(moved, &unknown), None, "a switchover leaves no doubt");
        assert_eq!(honest(moved, &lost), None, "nor does it fail who has no transaction");
        assert_eq!(honest(Standing { meanwhile: None, ..KILLED }, &unknown), None, "nothing was in flight");
        let refused = failed("0A000", "no", "", ready);
        assert_eq!(honest(KILLED, &refused), None);
        assert_eq!(honest(Standing { refusable: true, ..calm }, &refused), Some(Loss::Refused));
    }

    #[test]
    fn the_end_of_a_session_has_to_name_what_it_held() {
        let told = |detail: &str| failed("57P01", "the server is gone", detail, Word::Closed);
        assert_eq!(honest(KILLED, &told("The session held temporary objects.")), Some(Loss::Session));
        assert_eq!(honest(KILLED, &told("")), None);
        let moved = Standing { struck: Some(Fault::Switchover), ..Standing::new(Mode::Session) };
        assert_eq!(honest(moved, &told("The session held the cursor \"c\".")), Some(Loss::Session));
        assert_eq!(honest(moved, &told("The session held settings.")), None, "it takes them along");
        assert_eq!(honest(KILLED, &told("The session held settings.")), Some(Loss::Session));
        let both = |detail: &str| failed("08007", "the server is gone", detail, Word::Closed);
        assert_eq!(honest(KILLED, &both("unknown; the session held a lock")), Some(Loss::Session));
        assert_eq!(honest(KILLED, &both("unknown")), None);
        assert_eq!(honest(KILLED, &told("prepared statement \"one\" already exists")), None);
        assert_eq!(honest(Standing::new(Mode::Session), &told("The session held a lock.")), None);
        let goes_on = failed("57P01", "gone", "The session held a lock.", Word::Ready('I'));
        assert_eq!(honest(KILLED, &goes_on), None);
    }

    #[test]
    fn a_sequence_may_be_forgotten_only_by_shared_or_lost_servers() {
        let forgotten = failed("55000", "lastval is not yet defined in this session", "", Word::Ready('I'));
        assert_eq!(honest(Standing::new(Mode::Transaction), &forgotten), Some(Loss::LastValue));
        assert_eq!(honest(Standing::new(Mode::Session), &forgotten), None);
        let other = failed("55000", "cursor can only scan forward", "", Word::Ready('I'));
        assert_eq!(honest(Standing::new(Mode::Transaction), &other), None);
    }

    #[test]
    fn statements_outlive_the_error_behind_them() {
        let parse = |name: &str| Ask::Parse { name: name.to_owned(), text: "SELECT 1".to_owned() };
        let segment = Segment::batch([parse("a"), Ask::Execute, parse("b")]);
        let mut failed = failed("55000", "lastval is not yet defined in this session", "", Word::Ready('I'));
        assert_eq!(prepared(&segment, &failed), None);
        failed.words.insert(0, Word::Said("parsed".to_owned()));
        assert_eq!(prepared(&segment, &failed), Some(Segment::batch([parse("a")])));
    }

    #[test]
    fn notifications_are_those_of_the_client_in_their_order() {
        let texts = |all: &[&str]| -> Vec<String> { all.iter().map(|text| (*text).to_owned()).collect() };
        let due = texts(&["jobs 1", "jobs 2", "jobs 3"]);
        let none = |_: &str| false;
        assert_eq!(misheard(&due, &due, none), None);
        assert!(misheard(&texts(&["jobs 1", "jobs 3"]), &due, none).is_some());
        assert_eq!(misheard(&texts(&["jobs 1", "jobs 3"]), &due, |text| text == "jobs 2"), None);
        assert_eq!(misheard(&texts(&["jobs 1", "jobs 2"]), &due, |text| text == "jobs 3"), None);
        assert!(misheard(&texts(&["jobs 2", "jobs 1", "jobs 3"]), &due, none).is_some());
        assert!(may_miss(5, &[3, 9], &[7]) && may_miss(8, &[3, 9], &[7]));
        assert!(!may_miss(5, &[3, 6, 9], &[7]) && !may_miss(8, &[3, 7], &[7]) && !may_miss(5, &[], &[]));
        assert!(misheard(&texts(&["other 9"]), &[], |_| true).is_some(), "another client's");
    }
}
