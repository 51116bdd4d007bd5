//! Compression and encodings of job input and output, compared with each format's own tools.

use crate::shell::bash;

/// Defines `encode CODEC`, a filter, and `$codecs`, the extensions that it accepts.
const ENCODERS: &str = r#"
codecs='gz bz2 zst xz lz4 sz deflate'
encode() {
    case $1 in
        gz) gzip -1 ;; bz2) bzip2 -1 ;; zst) zstd -q ;; xz) xz -0 ;; lz4) lz4 -q -B4 ;;
        sz) framed_snappy compress ;; deflate) zlib compress ;;
    esac
}
"#;

fn bash_with_encoders(script: &str) {
    bash(&format!("{ENCODERS}{script}"));
}

#[test]
fn codecs_are_read_under_any_name_with_several_members() {
    bash_with_encoders(
        r#"
        seq 30000 >text
        mkdir in
        for codec in $codecs; do
            # The members are cut inside a line, and one is empty.
            { head -c 70001 text | encode $codec; encode $codec </dev/null
              tail -c +70002 text | encode $codec; } >in/$codec.$codec
            cp in/$codec.$codec in/$codec.${codec^^}
            cp in/$codec.$codec in/$codec.txt
        done
        cp in/zst.zst in/misnamed.gz
        gzip <in/xz.xz >in/nested.xz.gz
        pzstd -q <text >in/skippable-zstd
        { printf 'P*M\x18\x02\0\0\0..'; lz4 -q -BD -BX <text; } >in/skippable-lz4
        lz4 -q -l <text >in/legacy-lz4
        for file in in/*; do cat text; done >expected
        reads_as expected in
        streaming -input in -mapper 'wc -l' -reducer NONE
        [ "$(cat out/part-* | sort -u)" = 30000 ]
        "#,
    );
}

#[test]
fn padding_and_rare_frames_are_read() {
    bash_with_encoders(
        r#"
        seq 60000 >text
        mkdir in
        for codec in gz bz2; do
            { encode $codec <text; head -c 30000 /dev/zero; } >in/padded.$codec
            { cat in/padded.$codec; encode $codec <text; } >gap.$codec; is_refused gap.$codec corrupt
        done
        { seq 9 | lz4 -q -l; seq 10 50000 | lz4 -q -l; seq 50001 60000 | lz4 -q; } >in/legacy
        for codec in lz4 zst; do
            { printf 'P*M\x18\0\x20\0\0'; head -c 8192 /dev/zero; encode $codec <text; } >in/skip-$codec
        done
        for bits in 9 12 14; do
            python -c "import sys, zlib; c = zlib.compressobj(wbits=$bits)
sys.stdout.buffer.write(c.compress(sys.stdin.buffer.read()) + c.flush())" <text >in/zlib-$bits
        done
        for file in in/*; do cat text; done >expected
        reads_as expected in
        streaming -D mapred.max.split.size=20000 -input in/padded.bz2 -reducer NONE
        cat out/part-* | tr -d '\t' | cmp - text
        lz4 -q -l <text | head -c -1 >cut; is_refused cut 'truncated lz4'
        printf 'HK\x01caf\xe9\n' >latin1; reads_as latin1 latin1
        "#,
    );
}

#[test]
fn files_written_by_hadoop_are_read() {
    bash(
        r#"
        samples
        mkdir in
        for codec in lz4 snappy deflate; do
            cat blocks.$codec chunks.$codec blocks.$codec >in/a.$codec
            cat chunks.$codec blocks.$codec blocks.$codec >in/b.${codec^^}
            cp blocks.$codec in/blocks-$codec; cp chunks.$codec in/chunks-$codec
        done
        for _ in $(seq 24); do cat sample.txt; done >expected
        reads_as expected in
        "#,
    );
}

#[test]
fn large_files_are_split_only_if_their_format_allows() {
    bash_with_encoders(
        r#"
        seq 60000 >text
        maps() {
            streaming -D mapred.max.split.size=20000 -input "$1" -reducer NONE
            cat out/part-* | tr -d '\t' | cmp - text
            [ "$(ls out/part-* | wc -l)" "$2" 1 ] || fail "$1: wrong number of maps"
        }
        encode bz2 <text >a.BZ2; maps a.BZ2 -gt
        encode lz4 <text >lz4.txt; maps lz4.txt -eq
        iconv -t UTF-16 text >wide.txt; maps wide.txt -eq
        encode bz2 <wide.txt >wide.bz2; maps wide.bz2 -eq
        # Several reads of one compressed file, followed by another file.
        mkdir in
        head -c 1500000 /dev/urandom | base64 >long
        encode lz4 <long >in/a; cp text in/b; cat long text >expected
        streaming -input in -reducer NONE
        cat out/part-* | tr -d '\t' | cmp - expected
        "#,
    );
}

#[test]
fn sort_samples_compressed_input() {
    bash(
        r#"
        seq 20000 | shuf --random-source=<(yes) >text
        iconv -t UTF-16 text | lz4 -q >in
        sort text >expected
        run sort --reduces 3 in
        output_is expected
        for part in out/part-*; do [ "$(wc -l <$part)" -gt 5000 ]; done
        "#,
    );
}

#[test]
fn damaged_input_fails_by_name() {
    bash_with_encoders(
        r#"
        seq 30000 >text
        for codec in $codecs; do
            encode $codec <text >whole
            head -c -1 whole >cut.$codec
            { cat whole; echo trailing garbage; } >long.$codec
            cp whole flipped.$codec
            printf QQQQ | dd of=flipped.$codec bs=1 seek=999 conv=notrunc status=none
            for file in {cut,long,flipped}.$codec; do is_refused $file corrupt; done
        done
        # Cut between two blocks, before the end mark and the checksum.
        lz4 -q <text | head -c -8 >unmarked; is_refused unmarked 'truncated lz4'
        cp text text.zst; is_refused text.zst zstd
        samples
        for codec in lz4 snappy; do
            head -c -1 chunks.$codec >cut.$codec; is_refused cut.$codec hadoop-$codec
        done
        "#,
    );
}

#[test]
fn utf16_is_transcoded() {
    bash(
        r#"
        for n in $(seq 9000); do printf 'caf\xc3\xa9 \xf0\x9f\x98\x80 \xe0\xa8\x8a %s\n' $n; done >text
        mkdir in
        { printf '\xff\xfe'; iconv -f UTF-8 -t UTF-16LE text; } >in/little
        { printf '\xfe\xff'; sed 's/$/\r/' text | iconv -f UTF-8 -t UTF-16BE; } >in/big
        gzip <in/little >in/little.gz
        zstd -q <in/big >in/packed
        cat text text text text >expected
        reads_as expected in
        head -c -1 in/little >odd; is_refused odd UTF-16
        printf '\xff\xfe\x3d\xd8a\0' >surrogate; is_refused surrogate UTF-16
        tail -c +3 in/little >unmarked; is_refused unmarked 'without a byte order mark'
        iconv -f UTF-8 -t UTF-32 text >wider; is_refused wider UTF-32
        "#,
    );
}

#[test]
fn archives_and_containers_are_refused() {
    bash(
        r#"
        samples
        refused() { cp "$1" data.txt; is_refused data.txt "$2"; }
        zip -q a.zip sample.txt; refused a.zip 'zip archive'
        for format in v7 gnu pax; do
            tar --format=$format -cf a.tar sample.txt; refused a.tar 'tar archive'
        done
        gzip <a.tar >a.tgz; is_refused a.tgz 'tar archive compressed with gzip'
        zstd -q <a.tar >a.zst; refused a.zst 'tar archive compressed with zstd'
        refused sample.7z '7z archive'
        xz -0 --format=lzma <sample.txt >a.lzma; refused a.lzma LZMA
        for format in parquet:Parquet orc:ORC avro:Avro seq:SequenceFile arrow:Arrow arrows:Arrow; do
            refused table.${format%:*} ${format#*:}
        done
        # The planner refuses a file that it would split.
        bzip2 <a.tar >a.tar.bz2
        if streaming -D mapred.max.split.size=100 -input a.tar.bz2; then fail 'read an archive'; fi
        says 'tar archive compressed with bzip2'
        "#,
    );
}

#[test]
fn text_that_resembles_a_signature_is_text() {
    bash(
        r#"
        mkdir in
        n=10
        for start in 'x^2 + y^2' 'x\001hive\001row' 'x\xda latin' 'BZh91AY&SY is the magic' PAR1 \
            'ORC\001hive' 'ORCHID caf\xe9' 'Obj\001hive' 'SEQ\tACGT' PK ARROW1 070701 '!<arch>' \
            LZ4Block "$(printf '%257s')ustar"; do
            { printf "$start\n"; seq 400; } >in/$((n += 1))
        done
        cat in/* >expected
        reads_as expected in
        "#,
    );
}

#[test]
fn raw_switch_and_binary_records_keep_the_bytes() {
    bash(
        r#"
        mkdir in
        printf '\x1f\x8b\x08 one\n' >in/a.gz
        printf '\xff\xfe two\n' >in/b
        printf 'PK\3\4\0\0 three\n' >in/c
        printf '\xef\xbb\xbf four\n' >in/d.bz2
        cat in/* >expected
        copy --raw in; output_is expected
        streaming -D plumeria.input.raw=true -input in -mapper base64 -reducer NONE
        cat out/part-* | tr -d '\t' | base64 -d | cmp - expected
        printf '\xff\xfebb\0\0aa' >records; printf '\0\0aa\xff\xfebb' >expected
        run sort --record-bytes 4 records; output_is expected
        "#,
    );
}

/// Defines `decode EXTENSION`, a filter. `hadoop` is Hadoop's block format with LZ4.
const DECODERS: &str = r#"
hadoop_blocks() {
    python -c "
import lz4.block, snappy, struct, sys
while header := sys.stdin.buffer.read(8):
    plain, length = struct.unpack('>II', header)
    chunk = sys.stdin.buffer.read(length)
    block = $1
    assert len(block) == plain
    sys.stdout.buffer.write(block)"
}
decode() {
    case $1 in
        gz) gzip -d ;; bz2) bzip2 -d ;; zst) zstd -d ;; xz) xz -d ;; lz4) lz4 -d ;;
        sz) framed_snappy decompress ;; deflate) zlib decompress ;;
        snappy) hadoop_blocks 'snappy.uncompress(chunk)' ;;
        hadoop) hadoop_blocks 'lz4.block.decompress(chunk, plain)' ;;
    esac
}
"#;

#[test]
fn output_is_compressed_with_a_flag() {
    let script = r#"
        # More than one write of the part.
        for _ in $(seq 1100); do echo {1..300}; done >in
        for case in gzip:gz bzip2:bz2 zstd:zst xz:xz lz4:lz4 snappy:sz deflate:deflate \
            hadoop-snappy:snappy; do
            extension=${case#*:}
            run sort --reduces 1 --compress ${case%:*} in
            decode $extension <out/part-00000.$extension | cmp - in
            rm -rf previous; mv out previous; reads_as in previous
            run grep absent --reduces 1 --compress ${case%:*} in
            decode $extension <out/part-00000.$extension | cmp - /dev/null
        done
    "#;
    bash(&format!("{DECODERS}{script}"));
}

#[test]
fn output_is_compressed_with_hadoop_options() {
    let script = r#"
        seq 30000 >in
        sort in >expected
        for case in Gzip:gz:gz BZip2:bz2:bz2 ZStandard:zst:zst Deflate:deflate:deflate \
            Lz4:lz4:hadoop Snappy:snappy:snappy; do
            IFS=: read -r class extension format <<<$case
            streaming -D mapreduce.output.fileoutputformat.compress=true -input in \
                -D mapred.output.compression.codec=org.apache.hadoop.io.compress.${class}Codec
            decode $format <out/part-00000.$extension | cmp - expected
        done
    "#;
    bash(&format!("{DECODERS}{script}"));
}
