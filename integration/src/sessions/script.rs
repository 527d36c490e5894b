//! Hand-written programs for regression tests.

use super::program::{Ask, Fault, Mode, Program, Segment, Step, When};

#[derive(Clone, Copy, Debug)]
pub enum Act {
    /// A simple query.
    Say(&'static str),
    /// Parse, with name and text.
    Prepare(&'static str, &'static str),
    /// A prepared statement, and what is bound to it.
    Run(&'static str, &'static [&'static str]),
    /// All clients idle before the next action.
    Pause,
    /// A fault before the next action.
    Strike(Fault),
}

/// The program in which clients act in this order.
pub fn program(mode: Mode, acts: &[(usize, Act)]) -> Program {
    let mut steps = Vec::new();
    let (mut fault, mut pause) = (None, false);
    for (client, act) in acts {
        let segment = match *act {
            Act::Pause => {
                pause = true;
                continue;
            }
            Act::Strike(what) => {
                fault = Some((what, When::Before));
                continue;
            }
            Act::Say(text) => Segment::query(text),
            Act::Prepare(name, text) => {
                Segment::batch([Ask::Parse { name: name.to_owned(), text: text.to_owned() }])
            }
            Act::Run(name, values) => {
                let values = values.iter().map(|value| (*value).to_owned()).collect();
                Segment::batch([Ask::Bind { name: name.to_owned(), values }, Ask::Execute])
            }
        };
        steps.push(Step {
            client: *client,
            mark: steps.len(),
            segments: vec![segment],
            fault: fault.take(),
            pause: std::mem::take(&mut pause),
            refusable: false,
        });
    }
    let clients = steps.iter().map(|step| step.client + 1).max().unwrap_or(0);
    Program { seed: 0, mode, clients, pool_size: clients + 1, steps }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_and_faults_precede_the_next_step() {
        let acts = [
            (0, Act::Say("SELECT 1")),
            (0, Act::Strike(Fault::Kill)),
            (0, Act::Pause),
            (1, Act::Run("a", &["b"])),
        ];
        let program = program(Mode::Session, &acts);
        assert_eq!((program.clients, program.steps.len()), (2, 2));
        assert_eq!((program.steps[0].fault, program.steps[0].pause), (None, false));
        assert_eq!(
            (program.steps[1].fault, program.steps[1].pause),
            (Some((Fault::Kill, When::Before)), true)
        );
    }
}
