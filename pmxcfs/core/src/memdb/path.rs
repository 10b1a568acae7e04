//! Paths in the tree: byte strings with components separated by `/`, by convention without a
//! leading slash, which is tolerated.

use corosync_os::text::one_line;

/// The non-empty components of a path, in order.
pub fn components(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|&byte| byte == b'/')
        .filter(|part| !part.is_empty())
}

/// Directory part and last component, ignoring trailing slashes.
///
/// Without a slash the directory part is empty, which means the root.
#[must_use]
pub fn split(path: &[u8]) -> (&[u8], &[u8]) {
    let mut end = path.len();
    while end > 0 && path[end - 1] == b'/' {
        end -= 1;
    }
    let path = &path[..end];
    match path.iter().rposition(|&byte| byte == b'/') {
        None => (b"", path),
        Some(slash) => {
            let mut dir_end = slash;
            while dir_end > 0 && path[dir_end - 1] == b'/' {
                dir_end -= 1;
            }
            (&path[..dir_end], &path[slash + 1..])
        }
    }
}

/// `dir/name`, or just `name` in the root.
#[must_use]
pub fn join(dir: &[u8], name: &[u8]) -> Vec<u8> {
    if dir.is_empty() {
        return name.to_vec();
    }
    [dir, b"/", name].concat()
}

/// The rest of a path that is `dir` or below it.
pub fn inside<'a>(path: &'a [u8], dir: &[u8]) -> Option<&'a [u8]> {
    match path.strip_prefix(dir)? {
        rest if rest.is_empty() || dir.is_empty() => Some(rest),
        rest => rest.strip_prefix(b"/"),
    }
}

/// Where a path leads in the mount of `node`, whose links `local`, `qemu-server`, `lxc` and `openvz`
/// point into the directory of that node.
pub fn through_links(path: &[u8], node: &[u8]) -> Vec<u8> {
    match components(path).next() {
        Some(name @ b"local") => [b"nodes/", node, &path[name.len()..]].concat(),
        Some(b"qemu-server" | b"lxc" | b"openvz") => [b"nodes/", node, b"/", path].concat(),
        _ => path.to_vec(),
    }
}

/// A name or path as one printable line: control characters and bytes that are not UTF-8 are
/// escaped.
#[must_use]
pub fn printable(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(&one_line(chunk.valid()));
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_drops_trailing_and_doubled_slashes() {
        assert_eq!(split(b"a"), (&b""[..], &b"a"[..]));
        assert_eq!(split(b"a/b"), (&b"a"[..], &b"b"[..]));
        assert_eq!(split(b"a//b/"), (&b"a"[..], &b"b"[..]));
        assert_eq!(split(b"/a"), (&b""[..], &b"a"[..]));
        assert_eq!(split(b"/"), (&b""[..], &b""[..]));
        assert_eq!(split(b""), (&b""[..], &b""[..]));
    }

    #[test]
    fn components_skip_empty_parts() {
        let parts: Vec<_> = components(b"//a/./b//").collect();
        assert_eq!(parts, [&b"a"[..], b".", b"b"]);
    }

    #[test]
    fn printable_text_has_no_control_characters() {
        assert_eq!(printable("Büro 'a' 漢".as_bytes()), "Büro 'a' 漢");
        assert_eq!(printable(b"a\n\x1b[2J\\\xff"), r"a\n\u{1b}[2J\\xff");
        assert_eq!(printable("x\u{202e}y".as_bytes()), r"x\u{202e}y");
    }
}
