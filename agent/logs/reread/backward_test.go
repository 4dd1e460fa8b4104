package reread

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/docker"
	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// paddedLines returns the lines with the numbers first to last, inclusive. Each has width bytes of padding.
func paddedLines(first, last, width int) []byte {
	var b bytes.Buffer
	for i := first; i <= last; i++ {
		fmt.Fprintf(&b, "%08d %s\n", i, strings.Repeat("x", width))
	}
	return b.Bytes()
}

// wide is a padding with which 20,000 lines are larger than two blocks.
const wide = 500

// lineNumbers returns the numbers of the lines in a part of a text from paddedLines.
func lineNumbers(t *testing.T, text []byte) (numbers []int) {
	t.Helper()
	for line := range strings.Lines(string(text)) {
		word, _, _ := strings.Cut(line, " ")
		number, err := strconv.Atoi(word)
		if err != nil {
			t.Fatalf("got the line %.40q, want only numbered lines", line)
		}
		numbers = append(numbers, number)
	}
	return numbers
}

// allRelevant makes Backward decode every block.
func allRelevant([]byte) bool { return true }

func gzipped(t *testing.T, text []byte) []byte {
	t.Helper()
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	_, err := z.Write(text)
	if err := errors.Join(err, z.Close()); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// A numberedBlock holds the line numbers of a Block.
type numberedBlock struct{ preceding, text []int }

// readAllBackward returns all blocks of inputs that consist of paddedLines, and the inputs that cannot be reread.
func readAllBackward(t *testing.T, inputs ...stream.Input) (blocks []numberedBlock, unread []string) {
	t.Helper()
	seq, unread := Backward(t.Context(), inputs, allRelevant, nil)
	for b := range seq {
		blocks = append(blocks, numberedBlock{preceding: lineNumbers(t, b.Preceding), text: lineNumbers(t, b.Text)})
	}
	return blocks, unread
}

// TestReadBackwardYieldsEveryLineOnce reads a log and its rotated files, newest first.
func TestReadBackwardYieldsEveryLineOnce(t *testing.T) {
	dir := t.TempDir()
	log := filepath.Join(dir, "mail.log")
	const total = 60000
	logtest.WriteAgedFile(t, log, paddedLines(40001, total, wide), 0)
	logtest.WriteAgedFile(t, log+".1", paddedLines(20001, 40000, wide), time.Hour)
	logtest.WriteAgedFile(t, log+".2.gz", gzipped(t, paddedLines(1, 20000, wide)), 2*time.Hour)
	logtest.WriteAgedFile(t, log+".offset", []byte("no log\n"), 0) // readAllBackward fails if it gets this line

	file := tail.NewFile(log, tail.FileOptions{})
	blocks, unread := readAllBackward(t, file, tail.NewStdin(tail.StdinOptions{}))

	seen := map[int]bool{}
	for _, b := range blocks {
		for _, number := range b.text {
			if seen[number] {
				t.Fatalf("line %d was yielded twice, want once", number)
			}
			seen[number] = true
		}
	}
	if len(seen) != total {
		t.Errorf("got %d distinct lines, want %d", len(seen), total)
	}

	newest := blocks[0].text
	if last := newest[len(newest)-1]; last != total {
		t.Errorf("the first block ends with line %d, want %d", last, total)
	}

	// In the two blocks from the end of mail.log, the Preceding lines end directly before the block.
	for i, b := range blocks[:2] {
		if len(b.preceding) == 0 {
			t.Fatalf("block %d has no Preceding lines, want some", i)
		}
		if got, want := b.preceding[len(b.preceding)-1], b.text[0]-1; got != want {
			t.Errorf("Preceding of block %d ends with line %d, want %d", i, got, want)
		}
	}

	if len(unread) != 1 || unread[0] != "stdin" {
		t.Errorf("unread inputs = %q, want only stdin", unread)
	}
}

// TestReadBackwardDecompressesOtherFormats covers xz, zstd and bzip2.
func TestReadBackwardDecompressesOtherFormats(t *testing.T) {
	for _, tt := range []struct{ tool, ext string }{{"xz", ".xz"}, {"zstd", ".zst"}, {"bzip2", ".bz2"}} {
		t.Run(tt.tool, func(t *testing.T) {
			testenv.Require(t, testenv.Program(tt.tool))

			log := filepath.Join(t.TempDir(), "mail.log")
			cmd := exec.Command(tt.tool, "-c")
			cmd.Stdin = bytes.NewReader(paddedLines(1, 10, 1))
			data, err := cmd.Output()
			if err != nil {
				t.Fatal(err)
			}
			logtest.WriteAgedFile(t, log, paddedLines(11, 11, 1), 0)
			logtest.WriteAgedFile(t, log+"-20261201"+tt.ext, data, time.Hour)

			blocks, _ := readAllBackward(t, tail.NewFile(log, tail.FileOptions{}))
			if len(blocks) != 2 || len(blocks[1].text) != 10 {
				t.Errorf("%s: got the blocks %v, want two, the second with 10 lines", tt.tool, blocks)
			}
		})
	}
}

func TestReadBackwardSkipsUntrustedJournalRecords(t *testing.T) {
	// The records fill one block and a part of a second. Every tenth, starting with the newest, is untrusted.
	const total = journalBlockRecords + 2000
	const trusted = total - total/10
	var records strings.Builder
	for i := total; i > 0; i-- {
		uid := "0"
		if i%10 == 0 {
			uid = "1000"
		}
		records.WriteString(logtest.JournalJSON(
			"__CURSOR", fmt.Sprintf("s=%d;i=%d", i, i),
			"__REALTIME_TIMESTAMP", fmt.Sprint(1_700_000_000_000_000+int64(i)),
			"_UID", uid,
			"_PID", "7",
			"MESSAGE", fmt.Sprint("line ", i),
		))
	}
	script := logtest.FakeCommand(t, "cat <<'X'\n"+records.String()+"X")
	in := journal.New([]string{"postfix.service"}, journal.Options{Command: []string{script}, TrustedUIDs: []uint32{0}})

	seq, _ := Backward(t.Context(), []stream.Input{in}, allRelevant, nil)
	var lines, blocks int
	var newest string
	for b := range seq {
		blocks++
		if blocks == 1 {
			all := strings.Split(strings.TrimSpace(string(b.Text)), "\n")
			newest = all[len(all)-1]
		}
		lines += bytes.Count(b.Text, []byte("\n"))
	}

	if lines != trusted || blocks != 2 {
		t.Errorf("got %d lines in %d blocks, want %d in 2", lines, blocks, trusted)
	}
	if want := fmt.Sprint("postfix/smtpd[7]: line ", total-1); !strings.HasSuffix(newest, want) {
		t.Errorf("newest line = %q, want the suffix %q", newest, want)
	}
}

// The first line of an irrelevant block is decoded too, because it shows how far back a search has got.
func TestReadBackwardDecodesContainerLogAndRotatedFile(t *testing.T) {
	host := &logtest.DockerHost{T: t, Root: t.TempDir()}
	log := host.CreateContainer("01", "mailserver", "", "")
	at := time.Date(2026, 12, 23, 10, 0, 0, 0, time.UTC)
	current := logtest.JSONLine("Dec 23 10:00:01 mx1 postfix/qmgr[1]: B: from=<a@b.example>\n", "stdout", at)
	rotated := logtest.JSONLine("Dec 23 10:00:00 mx1 postfix/qmgr[1]: A: from=<a@b.example>\n", "stdout", at)
	logtest.WriteAgedFile(t, log, []byte(current), 0)
	logtest.WriteAgedFile(t, log+".1", []byte(rotated), time.Hour)
	parse := func([]byte, time.Time) (time.Time, bool) { return at, true }
	in := docker.New("mailserver", docker.Options{Root: host.Root, File: tail.FileOptions{ParseTimestamp: parse}})

	for _, relevant := range []bool{true, false} {
		seq, _ := Backward(t.Context(), []stream.Input{in}, func([]byte) bool { return relevant }, nil)
		n := 0
		for b := range seq {
			n++
			if b.Relevant != relevant {
				t.Errorf("Relevant = %t, want %t", b.Relevant, relevant)
			}
			line, _ := b.LastLine()
			if !bytes.HasPrefix(line, []byte("Dec 23 10:00:0")) {
				t.Errorf("the last line is %q, want a decoded one", line)
			}
			logtest.WantContains(t, "Text", string(b.Decoded().Text), "from=<a@b.example>")
		}
		if n != 2 {
			t.Errorf("got %d blocks, want one for each of the two files", n)
		}
	}
}

// journalctl prints the fragments of a line in reverse order, and nginx's line after those that it makes forgeable.
func TestReadBackwardDecodesJournalInOriginalOrder(t *testing.T) {
	const recordMicros = 1795316820774834 // the timestamp of every record from JournalJSON
	const stdout, stderr = "6", "3"       // Docker marks the stream by the record's priority
	at := time.UnixMicro(recordMicros).Local().Format(time.Stamp)
	output := func(priority, text string, more ...any) string {
		return logtest.JournalJSON(append(more, "CONTAINER_NAME", "front", "PRIORITY", priority, "MESSAGE", text)...)
	}
	records := []string{
		output(stdout, at+" first half, ", "CONTAINER_PARTIAL_MESSAGE", "true"),
		output(stderr, "2026/11/22 03:07:00 [info] 22#22: *7 client 192.0.2.66:40000 connected to 0.0.0.0:25"),
		output(stdout, "second half"),
		output(stderr, at+" imap-login: Info: forged"),
	}
	slices.Reverse(records)
	path := filepath.Join(t.TempDir(), "records")
	logtest.AppendTo(t, path, strings.Join(records, ""))

	opts := journal.Options{
		Container:      "front",
		Command:        []string{logtest.FakeCommand(t, "cat "+path)},
		ParseTimestamp: logtest.ParseTimestamp,
	}

	blocks, _ := Backward(t.Context(), []stream.Input{journal.New(nil, opts)}, allRelevant, nil)
	got := ""
	for b := range blocks {
		got += string(b.Text)
	}

	if want := at + " first half, second half\n"; got != want {
		t.Errorf("decoded text = %q, want %q", got, want)
	}
}

func TestReadBackwardStopsWhenCanceled(t *testing.T) {
	log := filepath.Join(t.TempDir(), "mail.log")
	logtest.WriteAgedFile(t, log, paddedLines(1, 20000, wide), 0)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()

	seq, _ := Backward(ctx, []stream.Input{tail.NewFile(log, tail.FileOptions{})}, allRelevant, nil)
	n := 0
	for range seq {
		n++
		stop()
	}

	if n != 1 {
		t.Errorf("got %d blocks although the first one canceled the context, want 1", n)
	}
}

func TestReadBackwardReportsJournalctlFailure(t *testing.T) {
	for script, wantErrors := range map[string]int{"echo notice >&2": 0, "exit 1": 1} {
		in := journal.New([]string{"x"}, journal.Options{Command: []string{logtest.FakeCommand(t, script)}})
		var errs []error
		blocks, _ := Backward(t.Context(), []stream.Input{in}, nil, func(err error) { errs = append(errs, err) })
		for range blocks { // errors are reported during the iteration
		}
		if len(errs) != wantErrors {
			t.Errorf("journalctl ran %q: got the errors %q, want %d", script, errs, wantErrors)
		}
	}
}
