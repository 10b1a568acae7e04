//! Random edits, compared with a plain file.

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Edit {
    Write(usize, Vec<u8>),
    Append(Vec<u8>),
    Truncate(usize),
}

fn edit() -> impl Strategy<Value = Edit> {
    let data = prop::collection::vec(1u8.., 1..12);
    prop_oneof![
        4 => (0..40usize, data.clone()).prop_map(|(at, data)| Edit::Write(at, data)),
        2 => data.prop_map(Edit::Append),
        1 => (0..40usize).prop_map(Edit::Truncate),
    ]
}

fn edit_session(pending: &mut PendingWrites, base: usize, edit: &Edit) {
    match edit {
        Edit::Write(at, data) => pending.write(base, *at, data),
        Edit::Append(data) => pending.append(data),
        Edit::Truncate(len) => pending.truncate(base, *len),
    }
}

fn edit_model(model: &mut Vec<u8>, edit: &Edit) {
    match edit {
        Edit::Write(at, data) => {
            let end = at + data.len();
            model.resize(end.max(model.len()), 0);
            model[*at..end].copy_from_slice(data);
        }
        Edit::Append(data) => model.extend(data),
        Edit::Truncate(len) => model.resize(*len, 0),
    }
}

proptest! {
    #[test]
    fn pending_writes_match_plain_file(
        base in prop::collection::vec(any::<u8>(), 0..40),
        edits in prop::collection::vec(edit(), 0..12),
        later in prop::collection::vec(edit(), 0..6),
    ) {
        let (mut pending, mut rest) = (PendingWrites::default(), PendingWrites::default());
        let mut model = base.clone();
        for edit in &edits {
            edit_session(&mut pending, base.len(), edit);
            edit_model(&mut model, edit);
            prop_assert_eq!(pending.length(base.len()), model.len());
        }
        let mut view = base.clone();
        pending.apply(&mut view);
        prop_assert_eq!(&view, &model);
        let middle = model.len();
        for edit in &later {
            edit_session(&mut rest, middle, edit);
            edit_model(&mut model, edit);
        }
        pending.extend(base.len(), rest);
        let mut view = base.clone();
        pending.apply(&mut view);
        prop_assert_eq!(&view, &model);
    }

    #[test]
    fn published_operation_matches_pending_view(
        base in prop::collection::vec(any::<u8>(), 1..40),
        edits in prop::collection::vec(edit(), 1..8),
    ) {
        let (backend, _fs) = with_file("f", &base);
        let mut pending = PendingWrites::default();
        let mut view = base.clone();
        for edit in &edits {
            edit_session(&mut pending, base.len(), edit);
        }
        pending.apply(&mut view);
        match pending.to_op(bytes("f"), &base) {
            None => prop_assert_eq!(&view, &base),
            Some(op) => backend.remote(op),
        }
        prop_assert_eq!(backend.content("f").unwrap(), view);
    }

    #[test]
    fn handles_match_plain_file(
        base in prop::collection::vec(any::<u8>(), 0..40),
        edits in prop::collection::vec((0..3usize, edit(), prop::bool::weighted(0.2)), 1..30),
        // Appends to the second wait like other writes.
        name in prop::sample::select(&["f", "corosync.conf"][..]),
    ) {
        let (backend, fs) = with_file(name, &base);
        let files: Vec<_> = (0..3).map(|_| open(&fs, name, libc::O_RDWR)).collect();
        let mut model = base;
        for (which, edit, sync) in edits {
            let file = files[which];
            match &edit {
                Edit::Write(at, data) => write(&fs, file, *at as u64, data),
                Edit::Append(data) => {
                    append(&fs, file, data).unwrap();
                }
                Edit::Truncate(len) => fs.truncate_open(file.handle, *len).unwrap(),
            }
            edit_model(&mut model, &edit);
            if sync {
                flush(&fs, file).unwrap();
                prop_assert_eq!(backend.content(name).unwrap(), model.clone());
            }
            prop_assert_eq!(read(&fs, files[(which + 1) % 3]), model.clone());
        }
    }
}
