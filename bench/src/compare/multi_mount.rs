//! What several mounts of one cluster see of each other, and what they cost.

use std::{
    fs,
    io::{Read as _, Write as _},
    os::unix::fs::FileExt as _,
    path::Path,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::fs::{FlockOperation, flock};

use super::{Input, alone};
use crate::{
    cluster::Cluster,
    gauge::{machine_used, middle, part, resident_of, used_by},
};

/// Changes of each kind that another mount looks at.
const CHANGES: u64 = 500;
/// Appends of two mounts in turn.
const APPENDS: u64 = 2_000;
/// Lines that a mount writes while another one reads them, and how long it waits after each.
const LINES: u64 = 1_500;
const BETWEEN: Duration = Duration::from_millis(2);
/// How long a counter is counted up.
const COUNTING: Duration = Duration::from_secs(2);
/// How long an idle mount is watched.
const IDLE: Duration = Duration::from_secs(10);
/// The longest that anything may take to be seen.
const PATIENCE: Duration = Duration::from_secs(20);

/// A new directory, as the first mount has it.
fn directory(cluster: &Cluster, name: &str) -> Result<std::path::PathBuf> {
    let dir = cluster.mounted().join(name);
    fs::create_dir(&dir).with_context(|| format!("make {}", dir.display()))?;
    Ok(dir)
}

pub(super) fn messages(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let dir = directory(cluster, name)?;
    let before = cluster.counters()?;
    alone::untar(&input.tar, &dir)?;
    let after = cluster.counters()?;
    let requests = after.disk_requests - before.disk_requests;
    Ok(vec![(after.lock_messages - before.lock_messages) as f64, requests as f64])
}

pub(super) fn stat(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let dir = directory(cluster, name)?;
    let rate = |work: &dyn Fn(&Path) -> Result<usize>| {
        let other = cluster.mount("other")?;
        let begun = Instant::now();
        let count = work(&other.path.join(name))?;
        ensure!(count == input.files, "{count} of {} files", input.files);
        Ok(count as f64 / begun.elapsed().as_secs_f64())
    };
    alone::fill(&dir, input.files)?;
    let by_name = |dir: &Path| {
        let exists = |number: &usize| dir.join(format!("file-{number:06}")).metadata().is_ok();
        Ok((0..input.files).filter(exists).count())
    };
    let listed = |dir: &Path| {
        let lines = fs::read_dir(dir)?.map(|line| Ok(line?.metadata()?.len()));
        Ok(lines.collect::<Result<Vec<_>>>()?.len())
    };
    Ok(vec![rate(&by_name)?, rate(&listed)?])
}

/// How long after a change was done `there` shows `content`, and whether the first look did not.
fn seen(there: &Path, content: &[u8]) -> Result<(Duration, bool)> {
    let begun = Instant::now();
    let mut stale = false;
    while fs::read(there).ok().as_deref() != Some(content) {
        stale = true;
        ensure!(begun.elapsed() < PATIENCE, "{} stays as it was", there.display());
    }
    Ok((begun.elapsed(), stale))
}

pub(super) fn visible(_: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let here = directory(cluster, name)?;
    let other = cluster.mount("other")?;
    let there = other.path.join(name);
    let same = fs::File::create_new(here.join("same"))?;
    let (mut times, mut stale) = ([const { Vec::new() }; 3], 0);
    for number in 0..CHANGES {
        let (new, content) = (format!("new-{number}"), format!("{number:08}"));
        ensure!(!there.join(&new).exists(), "{new} is there already");
        fs::write(here.join(&new), &content)?;
        let fresh = seen(&there.join(&new), content.as_bytes())?;
        same.write_all_at(content.as_bytes(), 0)?;
        let overwritten = seen(&there.join("same"), content.as_bytes())?;
        fs::write(here.join("next"), &content)?;
        fs::rename(here.join("next"), here.join("replaced"))?;
        let replaced = seen(&there.join("replaced"), content.as_bytes())?;
        for (times, (time, late)) in times.iter_mut().zip([fresh, overwritten, replaced]) {
            times.push(time);
            stale += u32::from(late);
        }
    }
    let ms = |time: Duration| time.as_secs_f64() * 1e3;
    let mut told = times.each_ref().map(|times| ms(middle(times.clone()))).to_vec();
    told.extend([ms(part(times.concat(), 99)), f64::from(stale)]);
    Ok(told)
}

pub(super) fn appends(_: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let here = directory(cluster, name)?;
    let other = cluster.mount("other")?;
    let open = |dir: &Path| fs::File::options().append(true).create(true).open(dir.join("log"));
    let mut ends = [open(&here)?, open(&other.path.join(name))?];
    let begun = Instant::now();
    for (number, end) in (0..APPENDS).zip([0, 1].into_iter().cycle()) {
        ends[end].write_all(format!("{number:08}\n").as_bytes())?;
    }
    let took = begun.elapsed();
    let expected: String = (0..APPENDS).map(|number| format!("{number:08}\n")).collect();
    ensure!(fs::read_to_string(here.join("log"))? == expected, "appends were lost or mixed up");
    Ok(vec![APPENDS as f64 / took.as_secs_f64()])
}

pub(super) fn tail(_: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let here = directory(cluster, name)?;
    let other = cluster.mount("other")?;
    let mut log = fs::File::create_new(here.join("log"))?;
    let mut reader = fs::File::open(other.path.join(name).join("log"))?;
    let begun = Instant::now();
    let write = move || {
        for number in 0..LINES {
            let time = begun.elapsed().as_nanos();
            // In one write, as any log has it.
            log.write_all(format!("{number:08} {time:020} {}\n", "x".repeat(60)).as_bytes())?;
            thread::sleep(BETWEEN);
        }
        anyhow::Ok(())
    };
    let (mut times, mut garbled, mut rest) = (Vec::new(), 0, Vec::new());
    let writer = thread::spawn(write);
    while (times.len() as u64) + garbled < LINES {
        ensure!(begun.elapsed() < PATIENCE + BETWEEN * LINES as u32, "lines do not come");
        if reader.read_to_end(&mut rest)? == 0 {
            thread::sleep(BETWEEN / 10);
        }
        let whole = rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        for line in rest.drain(..whole).collect::<Vec<_>>().split_inclusive(|byte| *byte == b'\n') {
            match written(line, times.len() as u64 + garbled) {
                Some(written) => times.push(begun.elapsed().saturating_sub(written)),
                None => garbled += 1,
            }
        }
    }
    writer.join().map_err(|_| anyhow::anyhow!("the writer ended badly"))??;
    Ok(vec![middle(times).as_secs_f64() * 1e3, garbled as f64])
}

/// When this line was written, if it is whole and the one of this number.
fn written(line: &[u8], number: u64) -> Option<Duration> {
    let mut fields = std::str::from_utf8(line).ok()?.trim_end().split(' ');
    let right = fields.next()?.parse() == Ok(number);
    let nanos = fields.next()?.parse().ok()?;
    (right && fields.next()? == "x".repeat(60)).then(|| Duration::from_nanos(nanos))
}

/// Counts the number in this file up, until it is over; returns how often.
fn count(path: &Path, over: &AtomicBool) -> Result<u64> {
    let file = fs::File::options().read(true).write(true).open(path)?;
    let mut counted = 0;
    while !over.load(Relaxed) {
        flock(&file, FlockOperation::LockExclusive)?;
        let mut number = [0; 8];
        file.read_exact_at(&mut number, 0)?;
        file.write_all_at(&(u64::from_le_bytes(number) + 1).to_le_bytes(), 0)?;
        flock(&file, FlockOperation::Unlock)?;
        counted += 1;
    }
    Ok(counted)
}

pub(super) fn counter(_: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let here = directory(cluster, name)?.join("number");
    let other = cluster.mount("other")?;
    let there = other.path.join(name).join("number");
    fs::write(&here, 0_u64.to_le_bytes())?;
    let over = AtomicBool::new(false);
    let begun = Instant::now();
    let counted = thread::scope(|scope| {
        let both = [&here, &there].map(|path| scope.spawn(|| count(path, &over)));
        thread::sleep(COUNTING);
        over.store(true, Relaxed);
        let ended = both.into_iter().map(|one| match one.join() {
            Ok(counted) => counted,
            Err(_) => bail!("a counter ended badly"),
        });
        ended.sum::<Result<u64>>()
    })?;
    let took = begun.elapsed();
    let number = fs::read(&here)?.try_into().ok().map(u64::from_le_bytes).context("the number")?;
    Ok(vec![counted as f64 / took.as_secs_f64(), counted as f64 - number as f64])
}

pub(super) fn scale(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let one = cost(input, cluster, name, 1)?;
    Ok(vec![cost(input, cluster, name, 2)? / one, cost(input, cluster, name, 4)? / one])
}

/// Processor time of the whole machine for a create, when so many mounts work in directories of their own.
fn cost(input: &Input, cluster: &Cluster, name: &str, mounts: usize) -> Result<f64> {
    let mounts = (0..mounts).map(|number| cluster.mount(&format!("scale-{number}")));
    let mounts: Vec<_> = mounts.collect::<Result<_>>()?;
    let own = |number: usize| mounts[number].path.join(format!("{name}-{}-{number}", mounts.len()));
    (0..mounts.len()).try_for_each(|number| fs::create_dir(own(number)))?;
    let before = machine_used()?;
    thread::scope(|scope| {
        let fill = |number: usize| alone::fill(&own(number), input.files);
        let all: Vec<_> =
            (0..mounts.len()).map(|number| scope.spawn(move || fill(number))).collect();
        all.into_iter().try_for_each(|one| match one.join() {
            Ok(filled) => filled,
            Err(_) => bail!("a program ended badly"),
        })
    })?;
    let used = machine_used()? - before;
    Ok(used.as_secs_f64() / (mounts.len() * input.files) as f64)
}

pub(super) fn idle(_: &Input, cluster: &Cluster, _: &str) -> Result<Vec<f64>> {
    let other = cluster.mount("idle")?;
    thread::sleep(Duration::from_secs(1));
    let before = used_by(other.pid)?;
    thread::sleep(IDLE);
    let used = used_by(other.pid)? - before;
    let memory = resident_of(other.pid)? as f64 / f64::from(1 << 20);
    Ok(vec![100.0 * used.as_secs_f64() / IDLE.as_secs_f64(), memory])
}
