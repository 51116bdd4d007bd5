//! The verdict together with the margin and the warnings, which do not change it.

use std::collections::BTreeMap;

use metrics::{Snapshot, catalog};
use serde::Serialize;

use super::{
    Health, Verdict,
    survey::{Entry, Survey},
};
use crate::{
    checks::{self, ADVICE, Check, Link, Notice, WARNINGS},
    cluster::ClusterState,
    conditions::Conditions,
    event::Event,
    tracker::{Look, Situation},
    warning::{Margin, Warning},
};

/// More advice with one code is only counted. A cluster can have hundreds of volumes.
const MAX_ADVICE_OF_CODE: usize = 3;

/// All that `plumeria health` shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Assessment {
    /// The verdict.
    #[serde(flatten)]
    pub health: Health,
    /// `None` while the volume map is unreadable.
    pub margin: Option<Margin>,
    /// The warnings.
    pub warnings: Vec<Warning>,
    /// What may be intended.
    pub advice: Vec<Warning>,
    /// What a reader must see first: that writes fail, or that data has only one copy.
    pub urgent: Vec<&'static str>,
    /// The problems, with each cause once.
    #[serde(skip)]
    pub incidents: Vec<Incident>,
}

/// A problem, and those that follow from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    /// It names the machine, if there is one.
    pub headline: String,
    /// What to do about it.
    pub remedy: String,
    /// The summaries of the other problems.
    pub consequences: Vec<String>,
}

impl Assessment {
    /// Judges `cluster` and its `conditions`.
    #[must_use]
    pub fn of(cluster: &ClusterState, conditions: &Conditions) -> Self {
        let survey = Survey::of(cluster, conditions);
        let (urgent, incidents) =
            (urgent(&survey, cluster, conditions), incidents(&survey.problems));
        let (advice, warnings) =
            survey.warnings.into_iter().partition(|it| checks::is_advice(it.code));
        let health = Health::with_conditions(cluster, conditions);
        Self { health, margin: conditions.margin, warnings, advice, urgent, incidents }
    }

    /// The advice, with the first few of each code.
    #[must_use]
    pub fn brief_advice(&self) -> Vec<Warning> {
        let mut brief = Vec::new();
        for check in ADVICE {
            let mut same = self.advice.iter().filter(|it| it.code == check.code).cloned();
            brief.extend(same.by_ref().take(MAX_ADVICE_OF_CODE));
            if let (more @ 1.., Some(last)) = (same.count(), brief.last_mut()) {
                last.summary += &format!(" (and {more} more like it)");
            }
        }
        brief
    }

    pub(crate) fn collect_metrics(&self, into: &mut Snapshot) {
        self.health.collect_metrics(into);
        for (metric, checks, found) in [
            (&catalog::HEALTH_WARNINGS, WARNINGS, &self.warnings),
            (&catalog::HEALTH_ADVICE, ADVICE, &self.advice),
        ] {
            for Check { code, .. } in checks {
                into.set_labeled(
                    metric,
                    code,
                    found.iter().filter(|it| it.code == *code).count() as u64,
                );
            }
        }
    }
}

fn urgent(survey: &Survey, cluster: &ClusterState, conditions: &Conditions) -> Vec<&'static str> {
    let is_full = survey.warnings.iter().any(|it| it.code == "volume_full");
    let has_one_copy = conditions.margin.is_some_and(|it| it.fewest_copies == 1)
        && cluster.volume.is_some_and(|it| it.copies > 1);
    [(is_full, "writes fail for lack of space"), (has_one_copy, "some data has only 1 copy")]
        .into_iter()
        .filter_map(|(is_true, text)| is_true.then_some(text))
        .collect()
}

/// What those who use the files notice.
fn effect(survey: &Survey) -> &'static str {
    let has = |code: &str| survey.problems.iter().any(|it| it.fault.code == code);
    if survey.problems.iter().any(|it| it.fault.severity == Verdict::Unavailable.to_string()) {
        "some or all files cannot be read or written"
    } else if survey.warnings.iter().any(|it| it.code == "volume_full") {
        "writes fail, and reads work"
    } else if has("blocks_lost") || has("damage_unrepaired") {
        "some files may be unreadable"
    } else if has("mount_waiting") || has("mount_failed") {
        "some mounts wait or fail"
    } else if survey.problems.iter().any(|it| it.fault.check().link <= Link::Absence) {
        "at most a short pause; the other servers have all files"
    } else {
        "nothing"
    }
}

fn incidents(problems: &[Entry]) -> Vec<Incident> {
    let rank = |at: usize| (problems[at].fault.check().link, at);
    let cause_of = |at: &usize| {
        let explains = |cause: &usize| problems[*cause].fault.explains(&problems[*at].fault);
        (0..problems.len())
            .filter(explains)
            .filter(|it| rank(*it) < rank(*at))
            .min_by_key(|it| rank(*it))
    };
    let mut incidents = BTreeMap::new();
    for (at, entry) in problems.iter().enumerate() {
        let root = std::iter::successors(Some(at), cause_of).last().unwrap_or(at);
        let Entry { summary, fault } = &problems[root];
        let incident = incidents.entry(root).or_insert_with(|| Incident {
            headline: fault.with_machine(summary),
            remedy: fault.remedy.clone(),
            consequences: Vec::new(),
        });
        incident.consequences.extend((at != root).then(|| entry.summary.clone()));
    }
    let mut incidents = Vec::from_iter(incidents);
    incidents.sort_by_key(|(root, _)| {
        let fault = &problems[*root].fault;
        (
            fault.severity != Verdict::Unavailable.to_string(),
            fault.machine.is_none(),
            &fault.machine,
        )
    });
    incidents.into_iter().map(|(_, incident)| incident).collect()
}

impl Look {
    /// What `cluster` and its `conditions` show at `time`, in seconds since 1970.
    #[must_use]
    pub fn of(cluster: &ClusterState, conditions: &Conditions, time: i64) -> Self {
        let survey = Survey::of(cluster, conditions);
        let problems =
            survey.problems.iter().map(|it| Event::began(time, &it.summary, it.fault.clone()));
        let recorded =
            survey.warnings.iter().filter(|it| Check::of(it.code).notice != Notice::Nothing);
        let warnings = recorded.map(|it| {
            let fault = survey.fault(it.code, it.subject.clone(), "warning", it.remedy.clone());
            Event::began(time, &it.summary, fault)
        });
        let situation = Situation {
            urgent: urgent(&survey, cluster, conditions),
            effect: effect(&survey),
            margin: conditions.margin,
        };
        Self {
            problems: problems.chain(warnings).collect(),
            is_complete: cluster.volume.is_some() && !conditions.lacks_records,
            subjects: survey
                .subjects
                .iter()
                .map(|(name, it)| (Event::subject(name), it.is_seen))
                .collect(),
            acknowledged: survey.acknowledged,
            situation,
        }
    }
}

/// What to store in order to acknowledge the warnings of `subject`, each with its summary. The error
/// lists the subjects that have any.
///
/// # Errors
/// If `subject` has nothing that can be acknowledged.
pub fn receipts(
    cluster: &ClusterState,
    conditions: &Conditions,
    subject: &str,
) -> Result<(Vec<String>, Vec<String>), Vec<String>> {
    let Survey { problems, warnings, .. } = Survey::of(cluster, conditions);
    let (own, others): (Vec<_>, Vec<_>) =
        warnings.iter().filter(|it| it.receipt.is_some()).partition(|it| it.subject == subject);
    if own.is_empty() {
        return Err(others.into_iter().map(|it| it.subject.clone()).collect());
    }
    // These would otherwise stay open for as long as their subject is silent.
    let recorded = conditions.open.iter().filter(|began| {
        began.problem.as_ref().is_some_and(|fault| {
            fault.subject == subject
                && own.iter().any(|it| it.code == fault.code)
                && !problems.iter().any(|it| it.fault.key() == fault.key())
        })
    });
    let receipts =
        own.iter().filter_map(|it| it.receipt.clone()).chain(recorded.map(Event::receipt));
    Ok((receipts.collect(), own.iter().map(|it| it.summary.clone()).collect()))
}
