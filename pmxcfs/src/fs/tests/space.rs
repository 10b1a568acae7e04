//! Space limits for open files.

use super::*;

const MIB: usize = 1 << 20;

/// Creates files and writes 1 MiB to each until one does not fit.
fn fill(fs: &Arc<Fs>, prefix: &str) -> Vec<Opened> {
    let mut files = Vec::new();
    for number in 0..200 {
        let file = create(fs, &format!("{prefix}{number}"));
        let written = try_write(fs, file, 0, &vec![1; MIB]);
        if written.is_err() {
            assert_eq!(written, Err(FsError::NoSpace));
            release(fs, file);
            return files;
        }
        files.push(file);
    }
    panic!("there is no limit");
}

#[test]
fn pending_writes_count_towards_limit() {
    let (backend, fs) = setup();
    let max = MAX_TOTAL_BYTES / MIB as u64;
    let files = fill(&fs, "a");
    assert_eq!(files.len() as u64, max);
    assert_eq!(fs.statfs().free_blocks, 0);
    for file in files {
        release(&fs, file);
    }
    assert_eq!(backend.snapshot().total_bytes(), MAX_TOTAL_BYTES);
    // Existing files can be rewritten, all at once.
    let open = |number| open(&fs, &format!("a{number}"), libc::O_RDWR);
    let files: Vec<_> = (0..max).map(open).collect();
    for file in &files {
        for start in [0, MIB / 2] {
            write(&fs, *file, start as u64, &vec![2; MIB / 2]);
            write(&fs, *file, start as u64, &vec![3; MIB / 2]);
        }
    }
    files.into_iter().for_each(|file| release(&fs, file));
    // Removed files count until they are closed.
    let held: Vec<_> = (0..max).map(open).collect();
    (0..max).for_each(|number| unlink(&fs, &format!("a{number}")).unwrap());
    assert!(fill(&fs, "b").is_empty());
    held.into_iter().for_each(|file| release(&fs, file));
    assert_eq!(fill(&fs, "c").len() as u64, max);
}

#[test]
fn writers_of_one_file_are_limited() {
    let (_, fs) = with_file("f", b"");
    let data = vec![1; MIB];
    let writers = (0..1000).map(|_| open(&fs, "f", libc::O_WRONLY));
    let written = writers.take_while(|file| try_write(&fs, *file, 0, &data).is_ok());
    assert_eq!(written.count() as u64, MAX_TOTAL_BYTES / MIB as u64);
}
