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

	"github.com/mxshield/mxshield/agent/internal/logs/docker"
	"github.com/mxshield/mxshield/agent/internal/logs/journal"
	"github.com/mxshield/mxshield/agent/internal/logs/logtest"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// paddedLines returns padded lines that are numbered from from to to, inclusive.
func paddedLines(from, to, width int) []byte {
	var b bytes.Buffer
	for i := from; i <= to; i++ {
		fmt.Fprintf(&b, "%08d %s\n", i, strings.Repeat("x", width))
	}
	return b.Bytes()
}

// addToLineNumber adds n to a zero-padded line number.
func addToLineNumber(word string, n int) string {
	i, _ := strconv.Atoi(word)
	return fmt.Sprintf("%08d", i+n)
}

func always([]byte) bool { return true }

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

// readAllBackward returns the first word of every line, by block. leads holds the first word of the last Preceding line
// of each block, or "" if there is none.
func readAllBackward(t *testing.T, inputs ...stream.Input) (blocks [][]string, leads, unread []string) {
	t.Helper()
	words := func(text []byte) (list []string) {
		for line := range bytes.Lines(text) {
			word, _, _ := strings.Cut(strings.TrimSpace(string(line)), " ")
			list = append(list, word)
		}
		return list
	}

	seq, unread := Backward(t.Context(), inputs, always, nil)
	for b := range seq {
		lead := append([]string{""}, words(b.Preceding)...)
		blocks = append(blocks, words(b.Text))
		leads = append(leads, lead[len(lead)-1])
	}
	return blocks, leads, unread
}

// TestReadBackwardYieldsEveryLineOnce reads a log and its rotated files, newest first.
func TestReadBackwardYieldsEveryLineOnce(t *testing.T) {
	dir := t.TempDir()
	log := filepath.Join(dir, "mail.log")
	const width = 500 // makes each file larger than two blocks
	logtest.WriteAgedFile(t, log, paddedLines(40001, 60000, width), 0)
	logtest.WriteAgedFile(t, log+".1", paddedLines(20001, 40000, width), time.Hour)
	logtest.WriteAgedFile(t, log+".2.gz", gzipped(t, paddedLines(1, 20000, width)), 2*time.Hour)
	logtest.WriteAgedFile(t, log+".offset", []byte("no log\n"), 0)

	file := tail.NewFile(log, tail.FileOptions{})
	blocks, leads, unread := readAllBackward(t, file, tail.NewStdin(tail.StdinOptions{}))

	seen := map[string]int{}
	for _, b := range blocks {
		for _, number := range b {
			seen[number]++
		}
	}
	if len(seen) != 60000 {
		t.Errorf("got %d distinct lines, want 60000", len(seen))
	}
	if seen["no"] > 0 {
		t.Error("got a line from mail.log.offset, want none")
	}
	for number, n := range seen {
		if n != 1 {
			t.Errorf("line %s was yielded %d times, want once", number, n)
			break
		}
	}
	if last := blocks[0][len(blocks[0])-1]; last != "00060000" {
		t.Errorf("the first block ends with line %s, want 00060000", last)
	}

	// The Preceding lines end directly before the block.
	for i, want := range map[int]string{0: addToLineNumber(blocks[0][0], -1), 1: addToLineNumber(blocks[1][0], -1)} {
		if leads[i] != want {
			t.Errorf("Preceding of block %d ends with line %s, want %s", i, leads[i], want)
		}
	}

	if len(unread) != 1 || unread[0] != "stdin" {
		t.Errorf("unread inputs = %q, want only stdin", unread)
	}
}

// TestReadBackwardDecompressesOtherFormats covers xz, zstd and bzip2.
func TestReadBackwardDecompressesOtherFormats(t *testing.T) {
	for _, tt := range []struct{ tool, ext string }{{"xz", ".xz"}, {"zstd", ".zst"}, {"bzip2", ".bz2"}} {
		path, err := exec.LookPath(tt.tool)
		if err != nil {
			t.Logf("%s is not installed", tt.tool)
			continue
		}

		log := filepath.Join(t.TempDir(), "mail.log")
		cmd := exec.Command(path, "-c")
		cmd.Stdin = bytes.NewReader(paddedLines(1, 10, 1))
		data, err := cmd.Output()
		if err != nil {
			t.Fatal(err)
		}
		logtest.WriteAgedFile(t, log, paddedLines(11, 11, 1), 0)
		logtest.WriteAgedFile(t, log+"-20261201"+tt.ext, data, time.Hour)

		blocks, _, _ := readAllBackward(t, tail.NewFile(log, tail.FileOptions{}))
		if len(blocks) != 2 || len(blocks[1]) != 10 {
			t.Errorf("%s: got the blocks %q, want two, the second with 10 lines", tt.tool, blocks)
		}
	}
}

func TestReadBackwardSkipsUntrustedJournalRecords(t *testing.T) {
	var records strings.Builder
	for i := 7000; i > 0; i-- {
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

	seq, _ := Backward(t.Context(), []stream.Input{in}, always, nil)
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

	if lines != 6300 || blocks != 2 {
		t.Errorf("got %d lines in %d blocks, want 6300 in 2", lines, blocks)
	}
	if want := "postfix/smtpd[7]: line 6999"; !strings.HasSuffix(newest, want) {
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

	for _, want := range []bool{true, false} {
		seq, _ := Backward(t.Context(), []stream.Input{in}, func([]byte) bool { return want }, nil)
		n := 0
		for b := range seq {
			n++
			if b.Relevant != want {
				t.Errorf("Relevant = %t, want %t", b.Relevant, want)
			}
			if !bytes.HasPrefix(b.Text, []byte("Dec 23 10:00:0")) {
				t.Errorf("Text = %q, want a decoded line", b.Text)
			}
			logtest.WantContains(t, "Text", string(b.Text), "from=<a@b.example>")
		}
		if n != 2 {
			t.Errorf("got %d blocks, want one for each of the two files", n)
		}
	}
}

// journalctl prints the fragments of a line in reverse order, and nginx's line after those that it makes forgeable.
func TestReadBackwardDecodesJournalInOriginalOrder(t *testing.T) {
	at := time.UnixMicro(1795316820774834).Local().Format(time.Stamp)
	output := func(priority, text string, more ...any) string {
		return logtest.JournalJSON(append(more, "CONTAINER_NAME", "front", "PRIORITY", priority, "MESSAGE", text)...)
	}
	records := []string{
		output("6", at+" first half, ", "CONTAINER_PARTIAL_MESSAGE", "true"),
		output("3", "2026/11/22 03:07:00 [info] 22#22: *7 client 192.0.2.66:40000 connected to 0.0.0.0:25"),
		output("6", "second half"),
		output("3", at+" imap-login: Info: forged"),
	}
	slices.Reverse(records)
	path := filepath.Join(t.TempDir(), "records")
	logtest.AppendTo(t, path, strings.Join(records, ""))

	opts := journal.Options{
		Container:      "front",
		Command:        []string{logtest.FakeCommand(t, "cat "+path)},
		ParseTimestamp: logtest.ParseTimestamp,
	}

	blocks, _ := Backward(t.Context(), []stream.Input{journal.New(nil, opts)}, always, nil)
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
	logtest.WriteAgedFile(t, log, paddedLines(1, 20000, 500), 0)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()

	seq, _ := Backward(ctx, []stream.Input{tail.NewFile(log, tail.FileOptions{})}, always, nil)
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
	for script, want := range map[string]int{"echo notice >&2": 0, "exit 1": 1} {
		in := journal.New([]string{"x"}, journal.Options{Command: []string{logtest.FakeCommand(t, script)}})
		var errs []error
		blocks, _ := Backward(t.Context(), []stream.Input{in}, nil, func(err error) { errs = append(errs, err) })
		for range blocks {
		}
		if len(errs) != want {
			t.Errorf("journalctl ran %q: got the errors %q, want %d", script, errs, want)
		}
	}
}
