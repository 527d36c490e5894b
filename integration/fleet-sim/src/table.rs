//! The figures as a Markdown table, with a column for each fleet.

use crate::scenarios::FleetFigures;
use std::time::Duration;

fn time(time: Duration) -> String {
    match time.as_secs_f64() {
        seconds if seconds >= 1.0 => format!("{seconds:.2} s"),
        seconds if seconds >= 0.01 => format!("{:.0} ms", seconds * 1e3),
        seconds => format!("{:.2} ms", seconds * 1e3),
    }
}

fn bytes(bytes: usize) -> String {
    if bytes >= 1_000_000 { format!("{:.1} MB", bytes as f64 / 1e6) } else { format!("{} kB", bytes / 1_000) }
}

fn column(figures: &FleetFigures) -> Vec<(String, String)> {
    let FleetFigures { size, map, leader_bytes, rest, losses, rebuild, plans } = figures;
    let (nodes, seconds) = (size.nodes as f64, rest.elapsed.as_secs_f64());
    let (calls, pushed) = (rest.calls as f64 / seconds, rest.pushed_bytes as f64 / seconds);
    let mut cells = Vec::new();
    let mut row = |name: &str, cell: String| cells.push((name.to_owned(), cell));
    row(&format!("{} databases, {} racks", size.databases, size.racks), format!("{} nodes", size.nodes));
    row("**Map**: encoded", bytes(map.encoded_bytes));
    row("in the memory of each node", bytes(map.memory_bytes));
    row("to encode, to decode", format!("{}, {}", time(map.encoding), time(map.decoding)));
    row("to apply an entry", time(map.one_entry));
    row("**At rest**: Raft entries", rest.entries.to_string());
    row(
        "a node's calls and reports a second",
        format!("{:.2}, {}", calls / nodes, bytes((pushed / nodes) as usize)),
    );
    row("the leader's", format!("{calls:.0}, {}", bytes(pushed as usize)));
    row(
        "the leader's share of a processor",
        format!("{:.0} %", 100.0 * rest.computing.as_secs_f64() / seconds),
    );
    row("the leader's further memory", bytes(*leader_bytes));
    for (lost, loss) in ["A node", "A rack", "The leader's rack"].into_iter().zip(losses) {
        let failover = &loss.failover;
        row(&format!("**{lost} is lost**: primaries"), loss.primaries.to_string());
        row("all are writable after", format!("**{}**", time(loss.writable_after)));
        row("no lost copy counts after", time(failover.elapsed));
        row("Raft entries until then", format!("{}, {}", failover.entries, bytes(failover.entry_bytes)));
        row("the leader's longest step", time(failover.longest_step));
    }
    row("**A node is replaced**: three copies after", time(rebuild.elapsed));
    row("Raft entries until then", format!("{}, {}", rebuild.entries, bytes(rebuild.entry_bytes)));
    row("the leader's longest step", time(rebuild.longest_step));
    for (name, plan) in
        ["**Planning**: balanced", "after a rack's return", "with a new rack"].into_iter().zip(plans)
    {
        row(name, format!("{}, {} steps", time(plan.took), plan.steps));
    }
    cells
}

pub fn markdown(fleets: &[FleetFigures]) -> String {
    let columns: Vec<_> = fleets.iter().map(column).collect();
    let mut text = String::new();
    for (line, (name, _)) in columns.first().into_iter().flatten().enumerate() {
        let cells = Vec::from_iter(columns.iter().map(|column| format!("{:>20}", column[line].1)));
        text += &format!("| {name:42} | {} |\n", cells.join(" | "));
        if line == 0 {
            text +=
                &format!("|{}|{}\n", "-".repeat(44), format!("{}:|", "-".repeat(21)).repeat(columns.len()));
        }
    }
    text
}
