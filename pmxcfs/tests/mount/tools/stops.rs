//! The stops of the tour.
//!
//! `$SRC` contains files to copy, `$TMP` is empty; both are on another file system. A script ends
//! at the first command that fails.

/// A program, or one way to use it.
#[derive(Debug)]
pub(crate) struct Stop {
    pub name: &'static str,
    /// Programs that must be installed.
    pub needs: &'static [&'static str],
    /// Whether the program is not installed by `tests/scripts/setup.sh`.
    pub is_heavy: bool,
    pub script: &'static str,
    /// All files at the end, with their content apart from a last newline. Empty if they differ from
    /// run to run; the script then checks them itself.
    pub files: &'static [(&'static str, &'static str)],
}

const fn light(
    name: &'static str,
    needs: &'static [&'static str],
    script: &'static str,
    files: &'static [(&'static str, &'static str)],
) -> Stop {
    Stop {
        name,
        needs,
        is_heavy: false,
        script,
        files,
    }
}

const fn heavy(
    name: &'static str,
    needs: &'static [&'static str],
    script: &'static str,
    files: &'static [(&'static str, &'static str)],
) -> Stop {
    Stop {
        name,
        needs,
        is_heavy: true,
        script,
        files,
    }
}

/// Content of `$SRC` after copying.
const COPIED: &[(&str, &str)] = &[
    ("f", "hello\n"),
    ("g", "group\n"),
    ("sub/h", "deep\n"),
    ("x", "#!/bin/sh\necho ran\n"),
];

/// A file with one line, changed by an editor.
const EDITED: &[(&str, &str)] = &[("f", "two\n")];

/// The same, with a backup file written by the editor.
const EDITED_WITH_BACKUP: &[(&str, &str)] = &[("f", "two\n"), ("f~", "one\n")];

pub(crate) const STOPS: &[Stop] = &[
    // Copying.
    light("cp", &["cp"], "cp -r $SRC/. .", COPIED),
    light("cp -a", &["cp"], "cp -a $SRC/. .; echo old > f; cp -a $SRC/. .", COPIED),
    light("cp -p", &["cp"], "cp -p $SRC/f .; [ $(stat -c %Y f) = $(stat -c %Y $SRC/f) ]", &[("f", "hello\n")]),
    light("cp --backup", &["cp"], "echo one > f; cp -p --backup $SRC/f f", &[("f", "hello\n"), ("f~", "one\n")]),
    light("mv from another file system", &["mv"], "cp -r $SRC $TMP/mv; mv $TMP/mv/* .", COPIED),
    light("install -m", &["install"], "install -m 640 $SRC/f f; install -D -m 644 $SRC/h sub/h 2>/dev/null || install -D -m 644 $SRC/sub/h sub/h; install -d -m 755 d; install -m 640 -o root -g www-data $SRC/g g; install -m 644 $SRC/x x", COPIED),
    light("rsync -a", &["rsync"], "rsync -a $SRC/ .; echo old > f; rsync -a --delete $SRC/ .", COPIED),
    light("rsync -aHAX --inplace", &["rsync"], "rsync -aHAX $SRC/ .; rsync -aHAX --inplace --checksum $SRC/ .", COPIED),
    light("rsync --backup", &["rsync"], "echo one > f; rsync -a --backup $SRC/f f", &[("f", "hello\n"), ("f~", "one\n")]),
    light("sftp put", &["sftp", "/usr/lib/openssh/sftp-server"], "printf 'put %s f\\nput -p %s g\\n' $SRC/f $SRC/g | sftp -q -b - -D /usr/lib/openssh/sftp-server x:$PWD", &[("f", "hello\n"), ("g", "group\n")]),
    light(
        "into the root of the mount",
        &["cp", "rsync", "tar"],
        "cp -a $SRC/. ..; rsync -a $SRC/ ../; tar -C $SRC -cf $TMP/r.tar .; tar -C .. -xf $TMP/r.tar; cd ..; rm -r f g x sub",
        &[],
    ),
    // Archives.
    light("tar x", &["tar"], "tar -C $SRC -cf $TMP/t.tar .; tar xf $TMP/t.tar; tar xpf $TMP/t.tar --same-owner", COPIED),
    light("tar x --numeric-owner --xattrs", &["tar"], "tar -C $SRC --xattrs -cf $TMP/t2.tar .; tar xpf $TMP/t2.tar --numeric-owner --xattrs", COPIED),
    light("cpio", &["cpio"], "(cd $SRC; find . | cpio -o --quiet) > $TMP/io; cpio -idm --quiet < $TMP/io", COPIED),
    light("cpio -p", &["cpio"], "d=$PWD; cd $SRC; find . | cpio -pdm --quiet $d", COPIED),
    light("zip", &["zip", "unzip"], "(cd $SRC; zip -qr $TMP/z.zip .); unzip -q $TMP/z.zip; zip -q a.zip f; zip -q a.zip g; unzip -tq a.zip; rm a.zip", COPIED),
    light("gzip, bzip2, xz", &["gzip", "bzip2", "xz"], "cp $SRC/f .; for p in gzip bzip2 xz; do $p f; $p -d f.*; done", &[("f", "hello\n")]),
    light("dpkg-deb -x", &["dpkg-deb"], "mkdir -p $TMP/p/DEBIAN; cp -a $SRC/. $TMP/p; printf 'Package: p\\nVersion: 1\\nArchitecture: all\\nMaintainer: a <a@b.c>\\nDescription: d\\n' > $TMP/p/DEBIAN/control; dpkg-deb -b $TMP/p $TMP/p.deb >/dev/null; dpkg-deb -x $TMP/p.deb .", COPIED),
    light("7z", &["7z"], "7z a $TMP/a.7z $SRC/* >/dev/null; 7z x $TMP/a.7z >/dev/null", COPIED),
    // Editors.
    light("vim", &["vim"], "echo one > f; vim -u NONE -N -i NONE -n -es -c 'set backup backupskip= backupcopy=no' -c '%s/one/two/' -c wq f", EDITED_WITH_BACKUP),
    light("vim, copying", &["vim"], "echo one > f; vim -u NONE -N -i NONE -n -es -c 'set backup backupskip= backupcopy=yes' -c '%s/one/two/' -c wq f", EDITED_WITH_BACKUP),
    light("vim, typed", &["vim", "python3"], r"echo one > f; $TYPE 'vim -N -i NONE f' 'cwtwo\x1b' ':wq\r'", EDITED),
    light("vim with a swap file", &["vim"], "echo one > f; vim -N -i NONE -es -c '%s/one/two/' -c wq f", EDITED),
    light("ed", &["ed"], "echo one > f; printf 's/one/two/\\nw\\nq\\n' | ed -s f", EDITED),
    light("nano", &["nano", "python3"], r"echo one > f; $TYPE 'nano --ignorercfiles f' '\x0btwo' '\x0f' '\r' '\x18'", EDITED),
    light("nano -B", &["nano", "python3"], r"echo one > f; $TYPE 'nano --ignorercfiles -B f' '\x0btwo' '\x0f' '\r' '\x18'", EDITED_WITH_BACKUP),
    light("mg", &["mg", "python3"], r"echo one > f; $TYPE 'mg f' '\x0btwo' '\x18\x13' '\x18\x03'", EDITED_WITH_BACKUP),
    light("sed -i", &["sed"], "echo zero > f; sed -i s/zero/one/ f; sed -i.orig s/one/two/ f", &[("f", "two\n"), ("f.orig", "one\n")]),
    light("perl -i", &["perl"], "echo zero > f; perl -i -pe s/zero/one/ f; perl -i~ -pe s/one/two/ f", EDITED_WITH_BACKUP),
    light("dos2unix", &["dos2unix"], "printf 'two\\r\\n' > f; dos2unix -q f", EDITED),
    heavy("emacs", &["emacs"], "echo one > f; emacs --batch f --eval '(progn (setq make-backup-files t backup-inhibited nil backup-enable-predicate (lambda (_) t)) (while (search-forward \"one\" nil t) (replace-match \"two\")) (save-buffer))' 2>/dev/null", EDITED_WITH_BACKUP),
    heavy("emacs, linking", &["emacs"], "echo one > f; emacs --batch f --eval '(progn (setq make-backup-files t backup-inhibited nil backup-enable-predicate (lambda (_) t) backup-by-copying-when-linked t backup-by-copying-when-mismatch t) (while (search-forward \"one\" nil t) (replace-match \"two\")) (save-buffer))' 2>/dev/null", EDITED_WITH_BACKUP),
    heavy("joe", &["joe", "python3"], r"echo one > f; $TYPE 'joe f' '\x19two\r' '\x0bx'", EDITED_WITH_BACKUP),
    heavy("busybox", &["busybox"], "for p in cp sed tar; do ln -s $(which busybox) $TMP/$p; done; PATH=$TMP:$PATH; cp -a $SRC/. .; sed -i s/hello/hi/ f; tar cf $TMP/b.tar -C $SRC .; tar xf $TMP/b.tar", COPIED),
    // Filters and small helpers.
    light("jq with sponge", &["jq", "sponge"], "echo '{\"a\":1}' > f; jq -c .a=2 f | sponge f", &[("f", "{\"a\":2}\n")]),
    light("patch", &["patch"], "echo one > f; printf -- '--- f\\n+++ f\\n@@ -1 +1 @@\\n-one\\n+two\\n' | patch -s -b -V simple -z '~' f", EDITED_WITH_BACKUP),
    light("sort, split, tee, truncate, dd", &["sort"], "printf 'b\\na\\n' > f; sort -o f f; split -l 1 f part.; echo c | tee -a f >/dev/null; truncate -s 4 f; printf A | dd of=f conv=notrunc status=none; touch -r $SRC/f f", &[("f", "A\nb\n"), ("part.aa", "a\n"), ("part.ab", "b\n")]),
    light("mktemp, chmod, mv", &["mktemp"], "t=$(mktemp ./f.XXXXXX); echo two > $t; chmod 644 $t; chown root $t; mv $t f; t=$(mktemp ./f.XXXXXX); echo two > $t; chmod --reference=f $t; chown --reference=f $t; mv -f $t f", EDITED),
    light("flock", &["flock"], "exec 9> l; flock -x 9; if flock -n l true; then exit 1; fi; flock -u 9; flock -n l echo free > f", &[("f", "free\n"), ("l", "")]),
    light("curl", &["curl"], "curl -sS -R -o f file://$SRC/f", &[("f", "hello\n")]),
    // Configuration tools.
    light("crudini", &["crudini"], "printf '[a]\\nb = 1\\n' > f; crudini --set f a b 2", &[("f", "[a]\nb = 2\n")]),
    light("augtool", &["augtool"], "printf '1.2.3.4 a\\n' > hosts; augtool --noautoload -s \"set /augeas/load/Hosts/lens Hosts.lns
        set /augeas/load/Hosts/incl $PWD/hosts
        load
        set /files$PWD/hosts/1/canonical b\" >/dev/null", &[("hosts", "1.2.3.4 b\n")]),
    light("augtool --backup", &["augtool"], "printf '1.2.3.4 a\\n' > hosts; augtool --backup --noautoload -s \"set /augeas/load/Hosts/lens Hosts.lns
        set /augeas/load/Hosts/incl $PWD/hosts
        load
        set /files$PWD/hosts/1/canonical b\" >/dev/null", &[("hosts", "1.2.3.4 b\n"), ("hosts.augsave", "1.2.3.4 a\n")]),
    light("logrotate", &["/usr/sbin/logrotate"], "echo one > log; echo two > copied; printf '%s/log {\\nrotate 2\\nsu root root\\ncreate 0640 root www-data\\n}\\n%s/copied {\\nrotate 2\\nsu root root\\ncopytruncate\\n}\\n' $PWD $PWD > $TMP/lr; /usr/sbin/logrotate -f -s $TMP/state $TMP/lr", &[("copied", ""), ("copied.1", "two\n"), ("log", ""), ("log.1", "one\n")]),
    // Keys.
    light("ssh-keygen -R", &["ssh-keygen"], "ssh-keygen -q -t ed25519 -N '' -f $TMP/k; key=$(cut -d' ' -f1,2 $TMP/k.pub); printf \"a $key\\nb $key\\n\" > known_hosts; ssh-keygen -R a -f known_hosts >/dev/null 2>&1; [ \"$(cut -d' ' -f1 known_hosts)\" = b ]; [ $(wc -l < known_hosts.old) = 2 ]; [ $(ls -A | wc -l) = 2 ]", &[]),
    light("ssh-keygen -H", &["ssh-keygen"], "ssh-keygen -q -t ed25519 -N '' -f $TMP/k2; key=$(cut -d' ' -f1,2 $TMP/k2.pub); printf \"a $key\\n\" > known_hosts; ssh-keygen -H -f known_hosts >/dev/null 2>&1; ssh-keygen -F a -f known_hosts >/dev/null; [ $(ls -A | wc -l) = 2 ]", &[]),
    light("openssl", &["openssl"], "openssl genrsa -out key.pem 2048 2>/dev/null; openssl req -x509 -new -key key.pem -subj /CN=x -out cert.pem -days 1; openssl verify -CAfile cert.pem cert.pem >/dev/null; [ $(ls -A | wc -l) = 2 ]", &[]),
    light("gpg", &["gpg"], "mkdir -m 700 $TMP/g; echo two > f; gpg --homedir $TMP/g -q --batch --passphrase p -c f; rm f; gpg --homedir $TMP/g -q --batch --passphrase p -o f -d f.gpg; rm f.gpg; gpgconf --homedir $TMP/g --kill all", EDITED),
    light("sqlite3", &["sqlite3"], "sqlite3 db 'create table t(a); insert into t values(7)'; [ \"$(sqlite3 db 'select a from t')\" = 7 ]; [ $(ls -A | wc -l) = 1 ]", &[]),
    // Version control.
    light("git", &["git"], "export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_SYSTEM=/dev/null
        export GIT_AUTHOR_NAME=n GIT_AUTHOR_EMAIL=e GIT_COMMITTER_NAME=n GIT_COMMITTER_EMAIL=e
        git init -q repo; cd repo; echo x > f; git add f; git commit -qm one; echo y >> f; git commit -qam two
        [ -z \"$(git status --porcelain)\" ]; git gc -q; git fsck --strict; [ \"$(git log --oneline | wc -l)\" = 2 ]
        git checkout -q HEAD~1; [ \"$(cat f)\" = x ]; cd ..; git clone -q repo copy; git -C copy fsck", &[]),
    heavy("rcs", &["ci", "co"], "echo one > f; ci -q -i -t-x -l f; echo two > f; ci -q -mx -u f; [ \"$(co -q -p f)\" = two ]; co -q -f -l f; grep -q two f", &[]),
    // Libraries.
    light("Python's atomic writers", &["python3"], "python3 - <<'P'
import os, shutil, tempfile
def write(path, text, mode=None):
    fd, name = tempfile.mkstemp(dir='.')
    with os.fdopen(fd, 'w') as file:
        if mode: os.fchmod(fd, mode)
        file.write(text); file.flush(); os.fsync(fd)
    if mode: shutil.copymode('f', name)
    os.replace(name, path)
write('f', 'one\\n'); write('f', 'two\\n', 0o600)
src = os.environ['SRC']
shutil.copy2(src + '/f', 'c'); shutil.copytree(src, 't', ignore=shutil.ignore_patterns('x'))
shutil.copystat('f', 'c')
P", &[("c", "hello\n"), ("f", "two\n"), ("t/f", "hello\n"), ("t/g", "group\n"), ("t/sub/h", "deep\n")]),
    light("Python's move into a reserved name", &["python3"], "python3 - <<'P'
import os, shutil, tempfile
fd, source = tempfile.mkstemp(dir=os.environ['TMP'])
os.write(fd, b'two\\n'); os.close(fd)
fd, name = tempfile.mkstemp(dir='.'); os.close(fd)
shutil.move(source, name); os.rename(name, 'f')
P", EDITED),
    light("Perl's atomic writers", &["perl"], "perl -MFile::Temp -MFile::Copy=cp -e '
        my $t = File::Temp->new(DIR => \".\", UNLINK => 0); chmod(0600, $t) or die \"chmod: $!\"; print $t \"two\\n\"; close($t) or die;
        chmod(0644, $t->filename) or die \"chmod: $!\"; chown(0, -1, $t->filename) or die \"chown: $!\"; rename($t->filename, \"f\") or die;
        use Fcntl; sysopen(my $h, \"g.tmp.$$\", O_WRONLY|O_CREAT, 0644) or die; print $h \"g\\n\"; close($h) or die; rename(\"g.tmp.$$\", \"g\") or die;
        cp(\"$ENV{SRC}/f\", \"c\") or die;'", &[("c", "hello\n"), ("f", "two\n"), ("g", "g\n")]),
    heavy("Ruby's file tools", &["ruby"], "chmod -x $SRC/x; ruby -rfileutils -rtempfile -e 'FileUtils.cp_r(ENV[\"SRC\"] + \"/.\", \".\", preserve: true); FileUtils.install(ENV[\"SRC\"] + \"/f\", \"f\", mode: 0644)'", COPIED),
    // Backup programs, restoring.
    heavy("restic restore", &["restic"], "export RESTIC_PASSWORD=x; restic -q -r $TMP/restic init; (cd $SRC; restic -q -r $TMP/restic backup .); restic -q -r $TMP/restic restore latest --target .", COPIED),
    heavy("borg extract", &["borg"], "export BORG_REPO=$TMP/borg BORG_BASE_DIR=$TMP; borg init -e none; (cd $SRC; borg create ::a .); borg extract ::a", COPIED),
    heavy("rclone", &["rclone"], "rclone -q copy $SRC .; echo x > f; rclone -q sync $SRC .", COPIED),
    heavy("unison", &["unison"], "mkdir -p a/sub; unison -batch -silent -times -perms 0 $SRC $PWD/a; diff -r $SRC a", &[]),
    // Configuration management.
    heavy("ansible copy", &["ansible"], "ansible localhost -c local -m copy -a \"src=$SRC/f dest=$PWD/f\"; ansible localhost -c local -m copy -a \"content=two dest=$PWD/f mode=0644 owner=root group=www-data backup=no\"", &[("f", "two")]),
    heavy("ansible template", &["ansible"], "echo '{{ 1 + 1 }}' > $TMP/t.j2; ansible localhost -c local -m template -a \"src=$TMP/t.j2 dest=$PWD/f\"; ansible localhost -c local -m template -a \"src=$TMP/t.j2 dest=$PWD/f force=yes\"", &[("f", "2")]),
    heavy("ansible lineinfile", &["ansible"], "ansible localhost -c local -m lineinfile -a \"path=$PWD/f line=one create=yes\"; ansible localhost -c local -m lineinfile -a \"path=$PWD/f regexp=one line=two\"", EDITED),
    heavy("ansible blockinfile, replace, ini_file", &["ansible"], "echo one > f; ansible localhost -c local -m replace -a \"path=$PWD/f regexp=one replace=two\"; ansible localhost -c local -m file -a \"path=$PWD/d state=directory mode=0755\"", EDITED),
];
