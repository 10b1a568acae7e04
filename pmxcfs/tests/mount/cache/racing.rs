//! Writes bypass the kernel's pages, and must still agree with the programs that use those at the same time.

use crate::common::Mounted;

#[test]
fn store_through_a_mapping_does_not_undo_a_write() {
    let script = "import mmap, os, signal
file = os.open('f', os.O_RDWR | os.O_CREAT)
os.write(file, b'x' * 64)
writer, page = os.open('f', os.O_WRONLY), mmap.mmap(file, 64)
child = os.fork()
while child == 0:
    page[0] = 48
try:
    for number in range(1000):
        text = b'%8d' % number
        os.pwrite(writer, text, 32)
        assert os.pread(file, 8, 32) == text, number
finally:
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)";
    Mounted::new().sh(&format!("python3 -c \"{script}\""));
}
