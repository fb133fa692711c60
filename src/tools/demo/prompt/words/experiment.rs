//! Parses the commands that act on the processes and the network of `synod up`.

use super::{Misunderstood, node, shown, without_node};
use std::time::Duration;

const DELAY_MAX: Duration = Duration::from_secs(60);
const PARTITION: &str = "partition <nodes> | <nodes>, such as: partition 1 | 2 3";
const LOSS: &str = "loss <percent>";
const DELAY: &str = "delay <milliseconds> [from <node_id> to <node_id>]";

/// A command for the supervisor. Whether its nodes exist is checked when it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Experiment {
    Kill(u64),
    Start(u64),
    Pause(u64),
    Resume(u64),
    /// The listed sides. None is empty, and no node is on two.
    Partition(Vec<Vec<u64>>),
    Loss {
        percent: u8,
    },
    /// `between` is one direction of one pair. Without it, the delay applies to all traffic.
    Delay {
        ms: u32,
        between: Option<(u64, u64)>,
    },
    Heal,
    Lie(u64),
}

type Parser = fn(&[&str]) -> Result<Experiment, Misunderstood>;

/// Each command's name, and the parser of its arguments.
pub(super) const COMMANDS: [(&str, Parser); 9] = [
    ("kill", |words| {
        one_node("kill <node_id>", words).map(Experiment::Kill)
    }),
    ("start", |words| {
        one_node("start <node_id>", words).map(Experiment::Start)
    }),
    ("pause", |words| {
        one_node("pause <node_id>", words).map(Experiment::Pause)
    }),
    ("resume", |words| {
        one_node("resume <node_id>", words).map(Experiment::Resume)
    }),
    ("lie", |words| {
        one_node("lie <node_id>", words).map(Experiment::Lie)
    }),
    ("partition", partition),
    ("loss", loss),
    ("delay", delay),
    ("heal", |words| match words {
        [] => Ok(Experiment::Heal),
        _ => Err(Misunderstood::Usage("heal")),
    }),
];

pub(super) fn one_node(usage: &'static str, words: &[&str]) -> Result<u64, Misunderstood> {
    match without_node(words) {
        [number] => node(number),
        _ => Err(Misunderstood::Usage(usage)),
    }
}

/// Reads `1 | 2 3`, `1|2,3`, `node 1 / nodes 2 and 3` or `{1} | {2, 3}`.
fn partition(words: &[&str]) -> Result<Experiment, Misunderstood> {
    let text = synod_input::word(&words.join(" "));
    let (mut sides, mut seen) = (Vec::new(), Vec::new());
    for side in text.split(['|', '/']) {
        let words = side.split([' ', ',', '[', ']', '{', '}', '(', ')']);
        let words = words.filter(|word| !["", "node", "nodes", "and"].contains(word));
        let mut side = words.map(node).collect::<Result<Vec<_>, _>>()?;
        side.sort_unstable();
        side.dedup();
        if side.is_empty() {
            return Err(Misunderstood::Usage(PARTITION));
        }
        if let Some(twice) = side.iter().find(|node| seen.contains(*node)) {
            return Err(Misunderstood::OnTwoSides(*twice));
        }
        seen.extend_from_slice(&side);
        sides.push(side);
    }
    Ok(Experiment::Partition(sides))
}

fn loss(words: &[&str]) -> Result<Experiment, Misunderstood> {
    let number = match words {
        [number] => number,
        [number, unit] if ["%", "percent"].contains(&synod_input::word(unit).as_str()) => number,
        _ => return Err(Misunderstood::Usage(LOSS)),
    };
    let text = synod_input::value(number);
    let percent = synod_input::integer(text.strip_suffix('%').unwrap_or(text));
    match percent.map(u8::try_from) {
        Ok(Ok(percent @ 0..=100)) => Ok(Experiment::Loss { percent }),
        _ => Err(Misunderstood::NoPercentage(shown(number))),
    }
}

fn delay(words: &[&str]) -> Result<Experiment, Misunderstood> {
    let words: Vec<String> = words.iter().map(|word| synod_input::word(word)).collect();
    let words = words.iter().map(String::as_str);
    let words: Vec<&str> = words.filter(|word| *word != "node").collect();
    let (time, between) = match &words[..] {
        [time @ .., "from", from, "to", to] => (time, Some((node(from)?, node(to)?))),
        time => (time, None),
    };
    if time.is_empty() || time.contains(&"from") || time.contains(&"to") {
        return Err(Misunderstood::Usage(DELAY));
    }
    if between.is_some_and(|(from, to)| from == to) {
        return Err(Misunderstood::SameNode);
    }
    let time = time.join(" ");
    // A number without a unit counts milliseconds here, but seconds in `duration`.
    let duration = match time.ends_with(|c: char| c.is_ascii_alphabetic()) {
        true => synod_input::duration(&time),
        false => synod_input::integer(&time).map(Duration::from_millis),
    };
    let duration = duration.ok().filter(|duration| *duration <= DELAY_MAX);
    let ms = duration.and_then(|duration| u32::try_from(duration.as_millis()).ok());
    let ms = ms.ok_or_else(|| Misunderstood::NoDelay(shown(&time)))?;
    Ok(Experiment::Delay { ms, between })
}

#[cfg(test)]
mod tests {
    use super::super::parse_experiment;
    use super::*;

    #[test]
    fn experiments_are_read_as_people_type_them() {
        let delay = |ms, between| Experiment::Delay { ms, between };
        let split = Experiment::Partition(vec![vec![1], vec![2, 3]]);
        for (line, expected) in [
            ("pause node 2", Experiment::Pause(2)),
            ("RESUME node2", Experiment::Resume(2)),
            ("partition 1 | 2 3", split.clone()),
            ("partition 1|3,2", split.clone()),
            ("partition \"1 | 2 3\"", split.clone()),
            ("partition {1} | {2, 3}", split.clone()),
            ("partition Node 1 / nodes 2 and 3", split),
            ("partition 3", Experiment::Partition(vec![vec![3]])),
            ("loss 20%", Experiment::Loss { percent: 20 }),
            ("loss 100 %", Experiment::Loss { percent: 100 }),
            ("loss 0", Experiment::Loss { percent: 0 }),
            ("delay 200", delay(200, None)),
            ("delay 200ms", delay(200, None)),
            ("delay 1.5 s", delay(1_500, None)),
            ("delay 5000 from 1 to 3", delay(5_000, Some((1, 3)))),
            (
                "delay 60s FROM node 3 TO node1",
                delay(60_000, Some((3, 1))),
            ),
            ("heal", Experiment::Heal),
        ] {
            assert_eq!(parse_experiment(line), Ok(expected), "{line}");
        }
    }

    #[test]
    fn invalid_experiments_are_rejected_with_the_cause() {
        use Misunderstood::{
            NoDelay, NoExperiment, NoNode, NoPercentage, OnTwoSides, SameNode, Usage,
        };
        for (line, expected) in [
            ("pause", Usage("pause <node_id>")),
            ("partition", Usage(PARTITION)),
            ("partition 1 |", Usage(PARTITION)),
            ("partition 1 2 | 2 3", OnTwoSides(2)),
            ("partition 1 | two", NoNode("two".into())),
            ("loss", Usage(LOSS)),
            ("loss 2 0", Usage(LOSS)),
            ("loss 120", NoPercentage("120".into())),
            ("loss -1", NoPercentage("-1".into())),
            ("loss 0.2", NoPercentage("0.2".into())),
            ("delay from 1 to 3", Usage(DELAY)),
            ("delay 200 from 1", Usage(DELAY)),
            ("delay 200 from 1 to 1", SameNode),
            ("delay 60001", NoDelay("60001".into())),
            ("delay 0.5", NoDelay("0.5".into())),
            ("delay 2 00", NoDelay("2 00".into())),
            ("delay long", NoDelay("long".into())),
            ("heal 1", Usage("heal")),
            ("quit", NoExperiment),
            ("", NoExperiment),
        ] {
            assert_eq!(parse_experiment(line), Err(expected), "{line}");
        }
    }
}
