//! The rule that decides what in an archive is the backup of `/etc/pve`.
//!
//! 1. A whole database or tree is taken over loose files.
//! 2. Whole ones that agree count as one. If they differ, the user has to choose.
//! 3. Without a whole one, the only candidate is taken if the command can do with it, or if the user has
//!    named it.
//! 4. If a host's `etc/pve` is empty, only its own database stands in for that, unless the user names another.

use std::{error::Error, fmt};

use corosync_os::text::{ShellCommand, counted};
use pmxcfs_core::memdb::{components, inside, join, printable};

use super::{
    Request,
    evidence::{self, Extent},
    members::{Body, plain},
    search::{self, Candidate, Form},
    unpack::Archive,
};

/// Most candidates and names in one message.
const SHOWN_MAX: usize = 12;

/// How much of `/etc/pve` a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// It deletes what the backup lacks.
    Whole,
    /// It takes some files, which must be in their places.
    Part,
    /// It only shows files.
    Anything,
}

pub(super) struct Choice {
    pub(super) taken: Candidate,
    /// Remarks for the user, one line each.
    pub(super) notes: Vec<String>,
    /// Whether another program has packed its files, and the user has not accepted them as they are.
    pub(super) may_be_selection: bool,
}

/// Why nothing was taken.
#[derive(Clone, Debug)]
pub struct Undecided {
    /// What is wrong with the archive, in one line.
    pub reason: String,
    /// The candidates, and how to choose one; several lines.
    pub advice: String,
}

impl Error for Undecided {}

impl fmt::Display for Undecided {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n{}", self.reason, self.advice)
    }
}

pub(super) fn choose(
    mut candidates: Vec<Candidate>,
    archive: &Archive,
    request: Request<'_>,
) -> Result<Choice, Undecided> {
    // Among those that agree, the first is taken.
    candidates.sort_by_key(|it| (!it.is_database(), !search::is_named(&it.place)));
    let at = match decide(&candidates, request) {
        Ok(at)
            if candidates[at].is_aside
                && request.place.is_none()
                && request.need != Need::Anything =>
        {
            return Err(refusal(ASIDE, &candidates, archive));
        }
        Ok(at) => at,
        Err(_) if request.need == Need::Anything && candidates.is_empty() => {
            let unknown = |_: &_| Extent::Unknown("it has none of its files".to_owned());
            let top = search::directory(archive, b"", request.node, unknown).ok();
            candidates.extend(top.filter(|top| !has_host_files(top)));
            match candidates.is_empty() {
                true => return Err(refusal(NO_FILES, &[], archive)),
                false => 0,
            }
        }
        Err(reason) => return Err(refusal(reason, &candidates, archive)),
    };
    let mut taken = candidates.remove(at);
    let mut notes = Vec::from_iter(caveat(&taken).filter(|_| request.place.is_none()));
    notes.extend((taken.is_aside && request.place.is_none()).then(|| ASIDE.to_owned()));
    let mut may_be_selection = false;
    if let Form::Files {
        left_out,
        extent,
        is_export,
        ..
    } = &taken.form
    {
        let note =
            |(path, why): &(Vec<u8>, _)| format!("left out: '{}', since {why}", printable(path));
        notes.extend(left_out.iter().take(SHOWN_MAX).map(note));
        // Naming what is not known to be whole is a choice for all that it lacks.
        may_be_selection = !is_export && (*extent == Extent::Whole || request.place.is_none());
    }
    for other in candidates {
        let differences = taken.inventory.differences(&other.inventory);
        if notes.len() < SHOWN_MAX {
            let more = match differences {
                0 => String::new(),
                count => format!("; it differs in {}", counted(count, "file")),
            };
            notes.push(format!("not used: {}{more}", described(&other)));
        }
        // A script packs the database and /etc into two archives.
        if taken.host_files.is_empty() && other.is_whole() {
            taken.host_files = other.host_files;
        }
    }
    Ok(Choice {
        taken,
        notes,
        may_be_selection,
    })
}

/// Links and large files make no tree.
fn has_host_files(top: &Candidate) -> bool {
    let is_plain = |body: &Body| matches!(body, Body::File(_) | Body::Directory);
    matches!(&top.form, Form::Files { files, .. } if !files.values().all(|it| is_plain(&it.body)))
}

const NO_FILES: &str = "it has neither a database nor files of /etc/pve";
const ASIDE: &str = "its 'etc/pve' is empty, and a backup in another directory may be old";

/// The index of the candidate to take, or why there is none.
fn decide(candidates: &[Candidate], request: Request<'_>) -> Result<usize, &'static str> {
    let all = || candidates.iter().enumerate();
    let wholes: Vec<_> = all().filter(|(_, it)| it.is_whole()).collect();
    let stands_for_all = |one: &Candidate| wholes.iter().all(|(_, other)| stands_for(one, other));
    let is_broken = |it: &Candidate| !it.is_whole() && search::is_named(&it.place);
    match wholes.iter().find(|(_, it)| stands_for_all(it)) {
        // What is kept next to a database may be much older.
        Some((_, it)) if it.is_database() && candidates.iter().any(is_broken) => {
            return Err("its config.db is incomplete, and other databases may be older");
        }
        Some((at, _)) => return Ok(*at),
        None if !wholes.is_empty() => return Err("it has several backups of /etc/pve that differ"),
        None => {}
    }
    let is_named = |it: &Candidate| {
        let place = request.place.and_then(|place| plain(place).ok());
        place.is_some_and(|place| place == it.place)
    };
    let readable = all().filter(|(_, it)| is_named(it) || !matches!(it.form, Form::Unreadable(_)));
    let (at, only) = match readable.collect::<Vec<_>>()[..] {
        [] => return Err(NO_FILES),
        [only] => only,
        _ => return Err("nothing in it is known to be all of /etc/pve"),
    };
    match &only.form {
        _ if is_named(only) || request.need == Need::Anything => Ok(at),
        Form::Files { extent, .. } => match extent {
            Extent::Unknown(_) => Err("its files are not arranged as in /etc/pve"),
            Extent::Part(_) if request.need == Need::Whole && only.damage.is_none() => {
                Err("it has only a part of /etc/pve, which 'pmxcfs import' can add")
            }
            _ => Ok(at),
        },
        // Each command says what is wrong with it, and some save what is left.
        _ => Ok(at),
    }
}

/// Whether taking `one` loses nothing of `other`. Both are whole.
fn stands_for(one: &Candidate, other: &Candidate) -> bool {
    let (own, others) = (&one.inventory, &other.inventory);
    let has_all = own.differences(others) == 0;
    match (&one.form, &other.form) {
        // Loose copies may be any selection, but a mount lists its guests: others were deleted.
        (Form::Database { .. }, Form::Files { is_mount, .. }) => {
            has_all && (!is_mount || own.guests == others.guests)
        }
        // Without its log, a database lacks the latest changes.
        (Form::Files { is_mount: true, .. }, Form::Database { has_log: false, .. }) => {
            search::is_named(&other.place) && own.has_paths_of(others)
        }
        _ => has_all && own.has_paths_of(others) && others.has_paths_of(own),
    }
}

fn caveat(candidate: &Candidate) -> Option<String> {
    match &candidate.form {
        Form::Files { extent, .. } => match extent {
            Extent::Whole => None,
            Extent::Part(why) => Some(format!("only a part of /etc/pve: {why}")),
            Extent::Unknown(why) => Some(format!("not a copy of /etc/pve: {why}")),
        },
        _ => None,
    }
}

fn described(candidate: &Candidate) -> String {
    let name = candidate.name();
    match (
        &candidate.form,
        candidate.damage.clone().or(caveat(candidate)),
    ) {
        (Form::Unreadable(why), _)
        | (
            Form::Database {
                flaw: Some(why), ..
            },
            _,
        ) => format!("{name}: {why}"),
        (_, Some(remark)) => format!("{name}: {} ({remark})", candidate.inventory),
        (_, None) => format!("{name}: {}", candidate.inventory),
    }
}

fn refusal(reason: &str, candidates: &[Candidate], archive: &Archive) -> Undecided {
    let members = &archive.members;
    let omitted = members.values().filter(|it| it.body == Body::Omitted);
    let damage = archive.damage.clone();
    let reason = match damage.or(search::incremental(omitted.count())) {
        Some(damage) => format!("{damage}; {reason}"),
        None => reason.to_owned(),
    };
    let mut lines = Vec::new();
    for candidate in candidates.iter().take(SHOWN_MAX) {
        lines.push(format!("  {}", described(candidate)));
        if !matches!(candidate.form, Form::Unreadable(_)) {
            lines.push(format!("      {}", option(candidate, candidates).as_str()));
        }
    }
    if candidates.len() > SHOWN_MAX {
        lines.push(format!("  and {} more", candidates.len() - SHOWN_MAX));
    }
    if lines.len() > candidates.len().min(SHOWN_MAX + 1) {
        lines.push(
            "use another backup, or add one of these options; 'pmxcfs ls -r --database FILE' with it \
             lists the files"
                .to_owned(),
        );
    } else {
        lines.push(format!("  {}", survey(archive)));
        lines.push(
            "use another backup, or name the directory that is to become /etc/pve with --from DIR \
             ('--from .' for the top)"
                .to_owned(),
        );
    }
    let advice = lines.join("\n");
    Undecided { reason, advice }
}

/// What an archive without candidates has.
fn survey(archive: &Archive) -> String {
    let paths = || archive.members.keys();
    if let Some(dir) = paths().find(|path| evidence::is_usual(path)) {
        return format!(
            "'{}' is empty: it was not mounted, or the backup stayed on one file system",
            printable(dir)
        );
    }
    let mut names: Vec<_> = paths().filter_map(|path| components(path).next()).collect();
    names.sort_unstable();
    names.dedup();
    let shown = names.iter().take(SHOWN_MAX);
    let shown: Vec<_> = shown.map(|name| format!("'{}'", printable(name))).collect();
    match names.len() {
        0 => "it is empty".to_owned(),
        1..=SHOWN_MAX => format!("at its top are {}", shown.join(", ")),
        _ => format!("at its top are {} and more", shown.join(", ")),
    }
}

/// The option that chooses a candidate.
fn option(candidate: &Candidate, all: &[Candidate]) -> ShellCommand {
    let place = &candidate.place;
    let within = all.iter().filter(|it| inside(&it.place, place).is_some());
    let place = match candidate.is_database() || !place.is_empty() && within.count() == 1 {
        true => place.clone(),
        false => join(place, b"."),
    };
    // A name can look like an option.
    let place = match place.starts_with(b"-") {
        true => join(b".", &place),
        false => place,
    };
    let place: &std::ffi::OsStr = std::os::unix::ffi::OsStrExt::from_bytes(&place);
    ShellCommand::new("--from").arg(place)
}
