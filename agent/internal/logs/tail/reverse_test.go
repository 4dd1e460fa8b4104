package tail

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
)

// manyLines returns lines with the numbers from one to another.
func manyLines(from, to, width int) []byte {
	var b bytes.Buffer
	for i := from; i <= to; i++ {
		fmt.Fprintf(&b, "%08d %s\n", i, strings.Repeat("x", width))
	}
	return b.Bytes()
}

// manyWord is the number of the line that is n lines behind another.
func manyWord(word string, n int) string {
	i, _ := strconv.Atoi(word)
	return fmt.Sprintf("%08d", i+n)
}

func putFile(t *testing.T, path string, b []byte, age time.Duration) {
	t.Helper()
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	at := time.Now().Add(-age)
	if err := os.Chtimes(path, at, at); err != nil {
		t.Fatal(err)
	}
}

func gzipped(t *testing.T, text []byte) []byte {
	t.Helper()
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	if _, err := z.Write(text); err != nil {
		t.Fatal(err)
	}
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// allBack reads the first words of all lines, block by block. leads are those of the last lines of the leads; "" for none.
func allBack(t *testing.T, inputs ...Input) (blocks [][]string, leads, unread []string) {
	t.Helper()
	words := func(text []byte) (list []string) {
		for line := range bytes.Lines(text) {
			word, _, _ := strings.Cut(strings.TrimSpace(string(line)), " ")
			list = append(list, word)
		}
		return list
	}
	seq, unread := Back(t.Context(), inputs, func([]byte) bool { return true })
	for b := range seq {
		lead := append([]string{""}, words(b.Lead)...)
		blocks, leads = append(blocks, words(b.Text)), append(leads, lead[len(lead)-1])
	}
	return blocks, leads, unread
}

// TestBack: every line of a log and of what it was rotated to comes once, the newest file first.
func TestBack(t *testing.T) {
	dir := t.TempDir()
	log := filepath.Join(dir, "mail.log")
	const width = 500 // more than two blocks
	putFile(t, log, manyLines(40001, 60000, width), 0)
	putFile(t, log+".1", manyLines(20001, 40000, width), time.Hour)
	putFile(t, log+".2.gz", gzipped(t, manyLines(1, 20000, width)), 2*time.Hour)
	putFile(t, log+".offset", []byte("no log\n"), 0)
	blocks, leads, unread := allBack(t, NewFile(log, FileOptions{}), NewStdin(StdinOptions{}))
	seen := map[string]int{}
	for _, b := range blocks {
		for _, w := range b {
			seen[w]++
		}
	}
	if len(seen) != 60000 || seen["no"] > 0 {
		t.Errorf("%d different lines", len(seen))
	}
	for w, n := range seen {
		if n != 1 {
			t.Errorf("line %s came %d times", w, n)
			break
		}
	}
	if last := blocks[0][len(blocks[0])-1]; last != "00060000" {
		t.Errorf("the first block ends with line %s", last)
	}
	// The lines of a lead stand right in front of the block.
	for i, want := range map[int]string{0: manyWord(blocks[0][0], -1), 1: manyWord(blocks[1][0], -1)} {
		if leads[i] != want {
			t.Errorf("block %d has a lead up to %s, want %s", i, leads[i], want)
		}
	}
	if len(unread) != 1 || unread[0] != "stdin" {
		t.Errorf("unread: %q", unread)
	}
}

// TestBackUnpacks: what the standard library cannot unpack, the usual programs do.
func TestBackUnpacks(t *testing.T) {
	for _, tt := range []struct{ tool, ext string }{{"xz", ".xz"}, {"zstd", ".zst"}, {"bzip2", ".bz2"}} {
		path, err := exec.LookPath(tt.tool)
		if err != nil {
			t.Logf("no %s here", tt.tool)
			continue
		}
		log := filepath.Join(t.TempDir(), "mail.log")
		cmd := exec.Command(path, "-c")
		cmd.Stdin = bytes.NewReader(manyLines(1, 10, 1))
		packed, err := cmd.Output()
		if err != nil {
			t.Fatal(err)
		}
		putFile(t, log, manyLines(11, 11, 1), 0)
		putFile(t, log+"-20261201"+tt.ext, packed, time.Hour)
		blocks, _, _ := allBack(t, NewFile(log, FileOptions{}))
		if len(blocks) != 2 || len(blocks[1]) != 10 {
			t.Errorf("%s: %q", tt.tool, blocks)
		}
	}
}

// TestBackJournal: the records of mail servers come in blocks, those of other users do not.
func TestBackJournal(t *testing.T) {
	script := filepath.Join(t.TempDir(), "journalctl")
	var b strings.Builder
	b.WriteString("#!/bin/sh\ncat <<'X'\n")
	for i := 7000; i > 0; i-- {
		uid := 0
		if i%10 == 0 {
			uid = 1000
		}
		fmt.Fprintf(&b, `{"__CURSOR":"s=%d;i=%d","__REALTIME_TIMESTAMP":"%d","_UID":"%d","SYSLOG_IDENTIFIER":"postfix/smtpd","_PID":"7","MESSAGE":"line %d"}`+"\n", i, i, int64(1_700_000_000_000_000)+int64(i), uid, i)
	}
	b.WriteString("X\n")
	if err := os.WriteFile(script, []byte(b.String()), 0o700); err != nil {
		t.Fatal(err)
	}
	in := NewJournal([]string{"postfix.service"}, JournalOptions{Command: []string{script}, Trusted: []uint32{0}})
	seq, _ := Back(t.Context(), []Input{in}, func([]byte) bool { return true })
	var lines, blocks int
	var newest string
	for b := range seq {
		if blocks++; blocks == 1 {
			all := strings.Split(strings.TrimSpace(string(b.Text)), "\n")
			newest = all[len(all)-1]
		}
		lines += bytes.Count(b.Text, []byte("\n"))
	}
	if lines != 6300 || blocks != 2 || !strings.HasSuffix(newest, "postfix/smtpd[7]: line 6999") {
		t.Errorf("%d lines in %d blocks, the newest is %q", lines, blocks, newest)
	}
}

// TestBackContainer: the log of a container is unwrapped where it is wanted, also what Docker rotated it to.
func TestBackContainer(t *testing.T) {
	d := &dockerHost{t: t, root: t.TempDir()}
	log := d.make("01", "mailserver", "", "")
	at := time.Date(2026, 12, 23, 10, 0, 0, 0, time.UTC)
	putFile(t, log, []byte(jsonLine("Dec 23 10:00:01 mx1 postfix/qmgr[1]: B: from=<a@b.example>\n", "stdout", at)), 0)
	putFile(t, log+".1", []byte(jsonLine("Dec 23 10:00:00 mx1 postfix/qmgr[1]: A: from=<a@b.example>\n", "stdout", at)), time.Hour)
	in := NewContainer("mailserver", ContainerOptions{Root: d.root, File: FileOptions{Stamp: func([]byte, time.Time) (time.Time, bool) { return at, true }}})
	for _, want := range []bool{true, false} {
		seq, _ := Back(t.Context(), []Input{in}, func([]byte) bool { return want })
		n := 0
		for b := range seq {
			n++
			if got := bytes.HasPrefix(b.Text, []byte("Dec 23 10:00:0")) && bytes.Contains(b.Text, []byte("from=<a@b.example>")); got != want {
				t.Errorf("wanted %t: %s", want, b.Text)
			}
		}
		if n != 2 {
			t.Errorf("%d logs", n)
		}
	}
}

// TestBackEnds: a search that is over reads no further.
func TestBackEnds(t *testing.T) {
	log := filepath.Join(t.TempDir(), "mail.log")
	putFile(t, log, manyLines(1, 20000, 500), 0)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	seq, _ := Back(ctx, []Input{NewFile(log, FileOptions{})}, func([]byte) bool { return true })
	n := 0
	for range seq {
		n++
		stop()
	}
	if n != 1 {
		t.Errorf("%d blocks", n)
	}
}
