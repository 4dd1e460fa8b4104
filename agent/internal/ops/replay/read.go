package replay

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/schollz/progressbar/v3"
	"golang.org/x/term"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file reads the logs of a replay, in the order of time.

// lookAhead is how many bytes at the start of a log are searched for a stamp.
const lookAhead = maxReplayLine

// replayLog is a log that is being read.
type replayLog struct {
	name   string
	opened io.Closer
	file   os.FileInfo // nil if it is no regular file
	zip    *gzip.Reader
	in     *bufio.Reader
	lines  *lines        // the lines of in; nil until the first one is read
	ref    time.Time     // the reference for stamps without a year
	first  time.Time     // the first stamp near the start; zero if there is none
	number int           // the number of the last line
	wrap   *maillog.Wrap // what other programs have put around the lines; nil if nothing

	// The next line. It is read in advance to compare its time with that of other logs.
	line []byte
	held bool      // there is a next line
	at   time.Time // its stamp, or that of a line before it
	err  error     // what ended the log: io.EOF or an error
}

// read replays the logs in the order of their stamps. Rotated logs are read one after the other, the oldest first. Logs of the
// same time, such as those of Postfix and Dovecot, are merged line by line.
func (r *replay) read() error {
	var logs []*replayLog
	defer func() {
		for _, l := range logs {
			l.close()
		}
	}()
	bar := r.progress()
	defer bar.done()
	for _, name := range r.opts.files {
		l, err := r.open(name, bar)
		if r.opts.found && errors.Is(err, os.ErrNotExist) {
			continue // it was rotated away just now
		} else if err != nil {
			return noFileHint(name, err)
		}
		if logs = append(logs, l); r.opts.found && slices.ContainsFunc(logs[:len(logs)-1], l.same) {
			l.close() // the log has got another name since it was opened
			logs = logs[:len(logs)-1]
			continue
		}
		if err := l.inUTF16(); err != nil {
			return err
		}
	}
	if r.opts.year != 0 {
		r.alignYears(logs)
	}
	if len(logs) > 1 {
		given := slices.Clone(logs)
		slices.SortStableFunc(logs, func(a, b *replayLog) int {
			switch { // logs without stamps come last
			case a.first.IsZero() || b.first.IsZero():
				return boolInt(a.first.IsZero()) - boolInt(b.first.IsZero())
			}
			return a.first.Compare(b.first)
		})
		if !slices.Equal(given, logs) && bar.bar == nil && !r.opts.found {
			names := make([]string, len(logs))
			for i, l := range logs {
				names[i] = l.name
			}
			fmt.Fprintf(r.err, "note: read in the order of time: %s\n", strings.Join(names, " "))
		}
	}
	var open []*replayLog
	for rest := logs; len(open) > 0 || len(rest) > 0; {
		if len(open) == 0 {
			open, rest = append(open, rest[0]), rest[1:]
		}
		if len(open) == 1 {
			next := time.Time{}
			if len(rest) > 0 {
				next = rest[0].first
			}
			ended, err := r.readAlone(open[0], next)
			if err != nil {
				return err
			}
			if ended {
				open[0].close()
				open = open[:0]
			} else {
				open, rest = append(open, rest[0]), rest[1:]
			}
			continue
		}
		// Take the log whose next line is the oldest.
		var l *replayLog
		for _, o := range open {
			if r.hold(o); !o.held {
				l = o // this log has ended
				break
			}
			if l == nil || o.at.Before(l.at) {
				l = o
			}
		}
		if !l.held {
			if err := l.endOf(); err != nil {
				return err
			}
			l.close()
			open = slices.DeleteFunc(open, func(o *replayLog) bool { return o == l })
			continue
		}
		if len(rest) > 0 && !rest[0].first.IsZero() && !l.at.Before(rest[0].first) {
			open, rest = append(open, rest[0]), rest[1:]
			continue
		}
		l.held = false
		r.takeLine(l, l.line)
	}
	return nil
}

func boolInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// hold reads the next line of a log and its stamp. A line without a stamp, or with an older one, has the time of the line
// before it.
func (r *replay) hold(l *replayLog) {
	if l.held || l.err != nil {
		return
	}
	l.line, l.err = l.next()
	if l.held = len(l.line) > 0 || l.err == nil; l.held {
		if at, ok := r.parser.Stamp(l.line, l.ref); ok && at.After(l.at) {
			l.at = at
		}
	}
}

// readAlone replays a log up to its end, or up to the time next, when another log begins.
func (r *replay) readAlone(l *replayLog, next time.Time) (ended bool, err error) {
	for !next.IsZero() {
		if r.hold(l); !l.held {
			return true, l.endOf()
		}
		if !l.at.Before(next) {
			return false, nil
		}
		l.held = false
		r.takeLine(l, l.line)
	}
	if l.held { // it was read while several logs were open
		l.held = false
		r.takeLine(l, l.line)
	}
	for l.err == nil {
		var line []byte
		if line, l.err = l.next(); len(line) > 0 || l.err == nil {
			r.takeLine(l, line)
		}
	}
	return true, l.endOf()
}

func (l *replayLog) endOf() error {
	if errors.Is(l.err, io.EOF) {
		return nil
	}
	return l.fault(l.err)
}

func (l *replayLog) fault(err error) error {
	return fmt.Errorf("replay %s, line %d: %w", l.name, l.number, err)
}

// takeLine parses one line.
func (r *replay) takeLine(l *replayLog, line []byte) {
	l.number++
	r.lines++
	r.name, r.number = l.name, l.number
	if r.log != l {
		r.log = l
		r.parser.Switch(l.name, r.opts.mta)
	}
	e := r.nextEvent()
	parsed := r.parser.Parse(line, l.ref, e)
	if r.line != nil {
		r.line(r.parser, e, parsed)
	}
	if !parsed || r.opts.events && (e.Kind == maillog.Recipient || e.Kind == maillog.Written) {
		return
	}
	if e.Kind == maillog.DNSBLReject && r.opts.trust && listError(line) {
		e.Kind = maillog.Other
	}
	e.Login, e.List = bytes.Clone(e.Login), bytes.Clone(e.List) // the judge comes later; most events have neither
	r.found++
	r.passEvent()
}

// open opens a log; "-" is standard input. It unpacks gzip, which it recognizes by the first bytes.
//
// A stamp without a year is of the twelve months before the file was last written to. What comes through a pipe, such as the output
// of journalctl, is of the last twelve months.
func (r *replay) open(name string, bar *progress) (*replayLog, error) {
	l := &replayLog{name: name, ref: r.opts.began}
	f := r.in
	if j := r.opts.journals[name]; j != nil {
		text, err := j.Read(r.opts.began.Add(-inputs.PastSpan), r.opts.began)
		if err != nil {
			return nil, err
		}
		f, l.opened = text, text
	} else if name != "-" {
		o, err := os.Open(name)
		if err != nil {
			return nil, err
		}
		f, l.opened = o, o
	}
	if s, ok := f.(*os.File); ok {
		if fi, err := s.Stat(); err == nil && fi.Mode().IsRegular() {
			l.ref, l.file = fi.ModTime(), fi
			bar.add(fi.Size())
			f = r.sameEnd(name, f, fi.Size())
		} else if err == nil && fi.IsDir() {
			l.close()
			return nil, fmt.Errorf("replay %s: it is a directory", name)
		}
	}
	if y := r.opts.year; y != 0 {
		// The parser accepts stamps up to a day after the reference. So the reference is a day before the end of the year.
		l.ref = time.Date(y, 12, 30, 23, 59, 59, 0, time.Local)
	}
	if r.quit != nil {
		f = &endable{f, r.quit}
	}
	l.in = bufio.NewReaderSize(bar.reader(f), lookAhead)
	magic, _ := l.in.Peek(6)
	if kind, tool := packed(magic); kind != "" {
		l.close()
		return nil, hint.New(fmt.Sprintf("%s %s | mxshield-agent replay -", tool, name), "replay %s: it is packed with %s, which cannot be read here", name, kind)
	}
	if bytes.HasPrefix(magic, []byte{0x1f, 0x8b}) {
		z, err := gzip.NewReader(l.in)
		if err != nil {
			l.close()
			return nil, fmt.Errorf("replay %s: %w", name, err)
		}
		l.zip, l.in = z, bufio.NewReaderSize(z, lookAhead)
	}
	l.readHead(r.parser, len(r.opts.files) > 1 && name != "-" || r.opts.year != 0)
	return l, nil
}

// readHead detects the wrapper of a log that has not been read yet and, if timed is set, its first timestamp.
func (l *replayLog) readHead(p *maillog.Parser, timed bool) {
	head, err := l.in.Peek(lookAhead) // the next read returns the same error
	if timed {
		l.wrap = maillog.Wrapping(head, err != nil)
		l.first = l.firstStamp(p, head)
	}
	l.wrap = maillog.Wrapping(head, err != nil) // not the one above, because it remembers lines that come in parts
}

// same reports whether both are the same file.
func (l *replayLog) same(o *replayLog) bool {
	return l.file != nil && o.file != nil && os.SameFile(l.file, o.file)
}

// noFileHint adds to the error about a missing file what the caller may have meant.
func noFileHint(name string, err error) error {
	switch {
	case !errors.Is(err, os.ErrNotExist):
		return err
	case strings.HasPrefix(name, "-"):
		return hint.Add(err, "write flags in front of the files")
	}
	return hint.Add(err, "the mail log may be in the journal: `mxshield-agent replay`, without a file, finds and reads it")
}

// endable is a reader that ends when quit is closed.
type endable struct {
	io.Reader
	quit <-chan struct{}
}

func (e *endable) Read(b []byte) (int, error) {
	select {
	case <-e.quit:
		return 0, io.EOF
	default:
		return e.Reader.Read(b)
	}
}

// sameEnd makes a log end where it ended in the first of two replays, although it may have grown.
func (r *replay) sameEnd(name string, f io.Reader, size int64) io.Reader {
	if r.opts.ends == nil {
		return f
	}
	if _, known := r.opts.ends[name]; !known {
		r.opts.ends[name] = size
	}
	return io.LimitReader(f, r.opts.ends[name])
}

func (l *replayLog) firstStamp(p *maillog.Parser, head []byte) time.Time {
	for line := range bytes.Lines(head) {
		if at, ok := p.Stamp(l.unwrap(bytes.TrimRight(line, "\r\n")), l.ref); ok {
			return at
		}
	}
	return time.Time{}
}

// unwrap removes what grep, docker or other programs have put around a line. It returns nothing if the line is not like the
// others.
func (l *replayLog) unwrap(line []byte) []byte {
	if l.wrap != nil {
		line, _ = l.wrap.Line(line)
	}
	return line
}

// packed recognizes a packed file by its first bytes, except gzip. tool is the program that unpacks it to standard output.
func packed(magic []byte) (kind, tool string) {
	for _, p := range []struct{ magic, kind, tool string }{
		{"\xfd7zXZ\x00", "xz", "xz -dc"}, {"\x28\xb5\x2f\xfd", "zstd", "zstd -dc"}, {"BZh", "bzip2", "bzip2 -dc"},
		{"\x04\x22\x4d\x18", "lz4", "lz4 -dc"}, {"PK\x03\x04", "zip", "unzip -p"}, {"\x1f\x9d", "compress", "gzip -dc"},
	} {
		if strings.HasPrefix(string(magic), p.magic) {
			return p.kind, p.tool
		}
	}
	return "", ""
}

// inUTF16 returns an error for text in UTF-16, which > in PowerShell writes.
func (l *replayLog) inUTF16() error {
	if mark, _ := l.in.Peek(2); string(mark) != "\xff\xfe" && string(mark) != "\xfe\xff" {
		return nil
	}
	return hint.New(fmt.Sprintf("iconv -f UTF-16 -t UTF-8 %s | mxshield-agent replay -", l.name), "replay %s: it is in UTF-16, which cannot be read here", l.name)
}

func (l *replayLog) close() {
	if l.lines != nil {
		l.lines.close()
	}
	if l.opened != nil {
		l.opened.Close()
		if l.lines != nil {
			<-l.lines.done
		}
	}
	if l.zip != nil {
		l.zip.Close()
	}
	l.zip, l.opened, l.in, l.lines = nil, nil, nil, nil
}

func (l *replayLog) next() ([]byte, error) {
	if l.lines == nil {
		l.lines = newLines(l.in)
	}
	line, err := l.lines.next()
	return l.unwrap(line), err
}

// listErrors are texts with which DNS lists, or their servers, refuse to answer a resolver. They say nothing about the client.
var listErrors = []string{"open resolver", "127.255.255.", "returnc/pub", "query limit", "query volume", "too many queries", "excessive number of queries", "queries are blocked", "access denied due to", "error: "}

// listError reports whether the text of a refusal is an error of the list. It ignores the part of the line that the client
// wrote.
func listError(line []byte) bool {
	if i := bytes.Index(line, []byte(" from=<")); i >= 0 {
		line = line[:i]
	}
	text := bytes.ToLower(line)
	return slices.ContainsFunc(listErrors, func(s string) bool { return bytes.Contains(text, []byte(s)) })
}

// progress shows on a terminal how much was read. Elsewhere it does nothing.
type progress struct{ bar *progressbar.ProgressBar }

func (r *replay) progress() *progress {
	if r.term == nil || !term.IsTerminal(int(r.term.Fd())) || r.opts.events {
		return &progress{}
	}
	return &progress{progressbar.NewOptions64(0, progressbar.OptionSetWriter(r.term), progressbar.OptionShowBytes(true), progressbar.OptionFullWidth(),
		progressbar.OptionThrottle(100*time.Millisecond), progressbar.OptionClearOnFinish(), progressbar.OptionSetDescription("replay"))}
}

func (p *progress) add(size int64) {
	if p.bar != nil {
		p.bar.ChangeMax64(p.bar.GetMax64() + size)
	}
}

func (p *progress) reader(f io.Reader) io.Reader {
	if p.bar == nil {
		return f
	}
	return &counted{f, p.bar}
}

func (p *progress) done() {
	if p.bar != nil {
		_ = p.bar.Finish()
	}
}

// counted passes the number of bytes read to the bar. A live log may grow: then the bar stays at its end.
type counted struct {
	f   io.Reader
	bar *progressbar.ProgressBar
}

func (c *counted) Read(b []byte) (int, error) {
	n, err := c.f.Read(b)
	if room := c.bar.GetMax64() - 1 - c.bar.State().CurrentNum; room > 0 {
		_ = c.bar.Add64(min(int64(n), room))
	}
	return n, err
}
