//! Saves through a program's own temporary file.

use pmxcfs_core::memdb::Op;

use crate::common::{Mounted, eventually};

/// Writes the file as Proxmox VE does. Perl's `sysopen` also calls `ioctl`, `lseek` and `fstat`.
const FILL: &str = r#"use Fcntl; my $new = "f.tmp.$$";
    sysopen(my $file, $new, O_WRONLY | O_CREAT | O_EXCL, 0644) or die $!;
    syswrite($file, "text") or die $!; close($file) or die $!;"#;

#[test]
fn save_of_perl_is_one_operation() {
    for mounted in [Mounted::standalone(), Mounted::new()] {
        let save = format!(
            r#"perl -e '{FILL} my $inode = (stat $new)[1]; rename($new, "f") or die $!;
            (stat "f")[1] == $inode or die "another inode"'; cat f; ls f*"#
        );
        // A program that is held up for a second has its file published.
        eventually("a save in one operation", || {
            assert_eq!(mounted.sh(&format!("set -e; {save}")), "textf\n");
            let log = mounted.backend.take_log();
            matches!(&log[..], [Op::Save { path, data }] if path == "f" && data == "text")
        });
    }
}

#[test]
fn file_that_is_left_behind_is_published() {
    let mounted = Mounted::new();
    for _ in 0..2 {
        let name = mounted.sh(&format!("perl -e '{FILL} print $new'"));
        let is_published = || {
            mounted
                .backend
                .content(&name)
                .is_some_and(|it| it == "text")
        };
        eventually("the end of its time", is_published);
    }
}
