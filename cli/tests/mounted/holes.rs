//! Holes and block counts of sparse files.

use crate::harness::{Cluster, python};

/// Defines `check`, which compares the block count and the data pages of a file with a set.
const CHECK: &str = "
import errno, mmap, os, random, subprocess, sys
def check(path, expected):
    file, found, at = os.open(path, os.O_RDONLY), set(), 0
    while True:
        try: start = os.lseek(file, at, os.SEEK_DATA)
        except OSError as error:
            assert error.errno == errno.ENXIO, error
            break
        at = os.lseek(file, start, os.SEEK_HOLE)
        assert at - start <= 4096 * len(expected), (path, start, at)
        found.update(range(start // 4096, -(-at // 4096)))
    assert found == expected, (path, sorted(found ^ expected)[:20])
    assert os.fstat(file).st_blocks == 8 * len(expected), (path, os.fstat(file).st_blocks)
    os.close(file)
";

const SCATTERED: &str = "
here, there = sys.argv[1:3]
file, rng = os.open(here, os.O_CREAT | os.O_RDWR), random.Random(1)
os.ftruncate(file, 100_000 * 4096)
pages = set()
for batch in range(3):
    for page in rng.sample(range(100_000), 40):
        os.pwrite(file, rng.randbytes(4096), page * 4096)
        pages.add(page)
    check(here, pages)
    os.fsync(file)
    check(there, pages)
subprocess.run(['fallocate', '-p', '-o', '0', '-l', str(30_000 * 4096), there], check=True)
os.truncate(there, 70_000 * 4096)
pages = {page for page in pages if 30_000 <= page < 70_000}
check(here, pages)
subprocess.run(['cp', there, there + '.copy'], check=True)
check(here + '.copy', pages)
with open(here + '.copy', 'rb') as copy:
    for page in pages:
        assert os.pread(copy.fileno(), 4096, page * 4096) == os.pread(file, 4096, page * 4096)
";

#[test]
fn holes_and_block_counts_are_exact() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    python(&[CHECK, SCATTERED].concat(), &[cluster.path("mnt/f"), cluster.path("mnt2/f")]);
}

const STORED: &str = "
file = os.open(sys.argv[1], os.O_CREAT | os.O_RDWR)
size, blocks = mmap.PAGESIZE, mmap.PAGESIZE // 4096
os.ftruncate(file, 100 * size)
view = mmap.mmap(file, 0)
for page in 10, 11, 40: view[page * size] = 1
check(sys.argv[1], {page * blocks + block for page in (10, 11, 40) for block in range(blocks)})
for page in 12, 13: view[page * size] = 1
assert os.lseek(file, 10 * size, os.SEEK_HOLE) == 14 * size
";

#[test]
fn mapped_store_is_data_before_write_back() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    python(&[CHECK, STORED].concat(), &[cluster.path("mnt/f")]);
}
