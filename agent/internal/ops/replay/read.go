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

// This file reads the logs of a replay in chronological order.

// headSize is the number of bytes at the start of a log that are searched for a timestamp.
const headSize = maxLineLength

// logFile is an open log with its read position.
type logFile struct {
	name       string
	closer     io.Closer
	fileInfo   os.FileInfo // nil unless the log is a regular file
	gzipReader *gzip.Reader
	in         *bufio.Reader
	lines      *lineReader // line splitter; nil until the first line is read
	refTime    time.Time   // timestamps without a year are placed in the twelve months before this time
	firstTime  time.Time   // first timestamp near the start of the log, or zero
	lineNumber int         // number of the last line read
	notedCRs   bool        // a note about a CR within a line has been printed
	// unwrapper removes the prefix or JSON envelope that grep or a container runtime added to each line. It is nil for
	// a plain log.
	unwrapper *maillog.Unwrapper

	// line is the next line. It is read ahead so that its timestamp can be compared with those of other logs.
	line          []byte
	hasPeekedLine bool      // whether a line has been read ahead
	lineTime      time.Time // latest timestamp seen, up to and including the read-ahead line
	err           error     // io.EOF or the read error that ended the log
}

// readLogs parses the logs in timestamp order. Rotated logs are read in sequence, oldest first. Logs that cover the
// same period, such as those of Postfix and Dovecot, are merged line by line.
func (r *replay) readLogs() error {
	var logs []*logFile
	defer func() {
		for _, l := range logs {
			l.close()
		}
	}()
	bar := r.newProgressBar()
	defer bar.finish()
	for _, name := range r.opts.files {
		l, err := r.openLog(name, bar)
		if r.opts.filesDiscovered && errors.Is(err, os.ErrNotExist) {
			continue // log rotation removed the file after it was discovered
		} else if err != nil {
			return addNotFoundHint(name, err)
		}
		if logs = append(logs, l); r.opts.filesDiscovered && slices.ContainsFunc(logs[:len(logs)-1], l.isSameFile) {
			l.close() // log rotation renamed a file that is already open
			logs = logs[:len(logs)-1]
			continue
		}
		if err := l.rejectUTF16(); err != nil {
			return err
		}
	}
	if r.opts.year != 0 {
		r.alignYears(logs)
	}
	if len(logs) > 1 {
		given := slices.Clone(logs)
		slices.SortStableFunc(logs, func(a, b *logFile) int {
			switch { // logs without timestamps sort last
			case a.firstTime.IsZero() || b.firstTime.IsZero():
				return boolToInt(a.firstTime.IsZero()) - boolToInt(b.firstTime.IsZero())
			}
			return a.firstTime.Compare(b.firstTime)
		})
		if !slices.Equal(given, logs) && bar.bar == nil && !r.opts.filesDiscovered {
			names := make([]string, len(logs))
			for i, l := range logs {
				names[i] = l.name
			}
			fmt.Fprintf(r.stderr, "note: reading the logs in chronological order: %s\n", strings.Join(names, " "))
		}
	}
	var open []*logFile
	for rest := logs; len(open) > 0 || len(rest) > 0; {
		if len(open) == 0 {
			open, rest = append(open, rest[0]), rest[1:]
		}
		if len(open) == 1 {
			next := time.Time{}
			if len(rest) > 0 {
				next = rest[0].firstTime
			}
			ended, err := r.readUntil(open[0], next)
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
		// Select the log whose next line is the oldest.
		var l *logFile
		for _, o := range open {
			if r.peekLine(o); !o.hasPeekedLine {
				l = o // this log has ended
				break
			}
			if l == nil || o.lineTime.Before(l.lineTime) {
				l = o
			}
		}
		if !l.hasPeekedLine {
			if err := l.readError(); err != nil {
				return err
			}
			l.close()
			open = slices.DeleteFunc(open, func(o *logFile) bool { return o == l })
			continue
		}
		if len(rest) > 0 && !rest[0].firstTime.IsZero() && !l.lineTime.Before(rest[0].firstTime) {
			open, rest = append(open, rest[0]), rest[1:]
			continue
		}
		l.hasPeekedLine = false
		r.parseLine(l, l.line)
	}
	return nil
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// peekLine reads ahead the next line of a log and parses its timestamp. A line with a missing or out-of-order timestamp
// gets the time of the previous line.
func (r *replay) peekLine(l *logFile) {
	if l.hasPeekedLine || l.err != nil {
		return
	}
	l.line, l.err = l.next()
	if l.hasPeekedLine = len(l.line) > 0 || l.err == nil; l.hasPeekedLine {
		if at, ok := r.parser.Timestamp(l.line, l.refTime); ok && at.After(l.lineTime) {
			l.lineTime = at
		}
	}
}

// readUntil parses the log l until it ends or its timestamps reach next, the time at which another log begins. If next
// is zero, the whole log is parsed.
func (r *replay) readUntil(l *logFile, next time.Time) (ended bool, err error) {
	for !next.IsZero() {
		if r.peekLine(l); !l.hasPeekedLine {
			return true, l.readError()
		}
		if !l.lineTime.Before(next) {
			return false, nil
		}
		l.hasPeekedLine = false
		r.parseLine(l, l.line)
	}
	if l.hasPeekedLine { // the line was read ahead while several logs were merged
		l.hasPeekedLine = false
		r.parseLine(l, l.line)
	}
	for l.err == nil {
		var line []byte
		if line, l.err = l.next(); len(line) > 0 || l.err == nil {
			r.parseLine(l, line)
		}
	}
	return true, l.readError()
}

func (l *logFile) readError() error {
	if errors.Is(l.err, io.EOF) {
		return nil
	}
	return l.wrapError(l.err)
}

func (l *logFile) wrapError(err error) error {
	return fmt.Errorf("cannot read %s, line %d: %w", l.name, l.lineNumber, err)
}

// parseLine parses one log line and submits its event, if any.
func (r *replay) parseLine(l *logFile, line []byte) {
	l.lineNumber++
	r.lineCount++
	r.fileName, r.lineNumber = l.name, l.lineNumber
	if r.currentLog != l {
		r.currentLog = l
		r.parser.SwitchLog(l.name, r.opts.mta)
	}
	if !l.notedCRs && hasInnerCR(line) {
		l.notedCRs = true
		fmt.Fprintf(r.stderr, "note: %s, line %d: a carriage return (CR) without a line feed does not end a line here; "+
			"if it should, convert the log with: tr '\\r' '\\n'\n", l.name, l.lineNumber)
	}
	e := r.nextEvent()
	parsed := r.parser.Parse(line, l.refTime, e)
	if r.onLine != nil {
		r.onLine(r.parser, e, parsed)
	}
	if !parsed || r.opts.printEvents && (e.Kind == maillog.Recipient || e.Kind == maillog.OutboundDelivery) {
		return
	}
	if e.Kind == maillog.DNSBLReject && r.opts.trustDNSBLs && isDNSBLError(line) {
		e.Kind = maillog.Other
	}
	// Copy Login and DNSBLZone, because they point into the line buffer, which is reused before the event is scored.
	// Most events have neither field.
	e.Login, e.DNSBLZone = bytes.Clone(e.Login), bytes.Clone(e.DNSBLZone)
	r.eventCount++
	r.emitEvent()
}

// openLog opens a log; "-" means standard input. It detects gzip by its magic number and decompresses it.
//
// A timestamp without a year is placed in the twelve months before the file's modification time. For a pipe, such as
// the output of journalctl, it is placed in the last twelve months.
func (r *replay) openLog(name string, bar *progressBar) (*logFile, error) {
	l := &logFile{name: name, refTime: r.opts.startTime}
	f := r.stdin
	if j := r.opts.journals[name]; j != nil {
		text, err := j.ReadRange(r.opts.startTime.Add(-inputs.BackfillPeriod), r.opts.startTime)
		if err != nil {
			return nil, err
		}
		f, l.closer = text, text
	} else if name != "-" {
		o, err := os.Open(name)
		if err != nil {
			return nil, err
		}
		f, l.closer = o, o
	}
	if s, ok := f.(*os.File); ok {
		if fi, err := s.Stat(); err == nil && fi.Mode().IsRegular() {
			l.refTime, l.fileInfo = fi.ModTime(), fi
			bar.addTotal(fi.Size())
			f = r.limitToInitialSize(name, f, fi.Size())
		} else if err == nil && fi.IsDir() {
			l.close()
			return nil, fmt.Errorf("cannot read %s: is a directory", name)
		}
	}
	if y := r.opts.year; y != 0 {
		// Timestamps without a year are placed up to one day after refTime, so December 30 puts all of them in year y.
		l.refTime = time.Date(y, 12, 30, 23, 59, 59, 0, time.Local)
	}
	if r.quit != nil {
		f = &cancelableReader{f, r.quit}
	}
	l.in = bufio.NewReaderSize(bar.wrapReader(f), headSize)
	magic, _ := l.in.Peek(6)
	if kind, tool := detectCompression(magic); kind != "" {
		l.close()
		return nil, hint.New(fmt.Sprintf("%s %s | mxshield-agent replay -", tool, name), "cannot read %s: %s compression is not supported", name, kind)
	}
	if bytes.HasPrefix(magic, []byte{0x1f, 0x8b}) {
		z, err := gzip.NewReader(l.in)
		if err != nil {
			l.close()
			return nil, fmt.Errorf("cannot read %s: %w", name, err)
		}
		l.gzipReader, l.in = z, bufio.NewReaderSize(z, headSize)
	}
	if head, _ := l.in.Peek(headSize); bytes.IndexByte(head, '\n') < 0 && hasInnerCR(head) {
		l.in = bufio.NewReaderSize(crToLFReader{l.in}, headSize)
	}
	r.parser.SwitchLog(name, r.opts.mta) // the log's formats are needed to detect its wrapper
	r.currentLog = l
	l.readHead(r.parser, len(r.opts.files) > 1 && name != "-" || r.opts.year != 0)
	return l, nil
}

// readHead inspects the first bytes of a log before any line is read. It detects whether grep or a container runtime
// has wrapped the lines and, if findTime is true, sets l.firstTime.
func (l *logFile) readHead(p *maillog.Parser, findTime bool) {
	head, err := l.in.Peek(headSize) // an error is ignored here, because the next read returns it again
	if findTime {
		l.unwrapper = p.DetectWrapper(head, err != nil)
		l.firstTime = l.firstTimestamp(p, head)
	}
	// Create a fresh Unwrapper, because the one used to find the first timestamp may still hold a partial line.
	l.unwrapper = p.DetectWrapper(head, err != nil)
}

// isSameFile reports whether both logs refer to the same file.
func (l *logFile) isSameFile(o *logFile) bool {
	return l.fileInfo != nil && o.fileInfo != nil && os.SameFile(l.fileInfo, o.fileInfo)
}

// addNotFoundHint adds a hint about the likely cause to a "file not found" error.
func addNotFoundHint(name string, err error) error {
	switch {
	case !errors.Is(err, os.ErrNotExist):
		return err
	case strings.HasPrefix(name, "-"):
		return hint.Add(err, "put flags before the file names")
	}
	return hint.Add(err, "run `mxshield-agent replay` without a file to find the mail log automatically; it may be in the journal")
}

// cancelableReader is a reader that returns io.EOF once quit is closed.
type cancelableReader struct {
	io.Reader
	quit <-chan struct{}
}

func (e *cancelableReader) Read(b []byte) (int, error) {
	select {
	case <-e.quit:
		return 0, io.EOF
	default:
		return e.Reader.Read(b)
	}
}

// limitToInitialSize limits f to the size that the file had when it was first opened. In a comparison, both replays
// thus read the same lines even if the log grows.
func (r *replay) limitToInitialSize(name string, f io.Reader, size int64) io.Reader {
	if r.opts.sizeLimits == nil {
		return f
	}
	if _, known := r.opts.sizeLimits[name]; !known {
		r.opts.sizeLimits[name] = size
	}
	return io.LimitReader(f, r.opts.sizeLimits[name])
}

func (l *logFile) firstTimestamp(p *maillog.Parser, head []byte) time.Time {
	for line := range bytes.Lines(head) {
		if at, ok := p.Timestamp(l.unwrap(bytes.TrimRight(line, "\r\n")), l.refTime); ok {
			return at
		}
	}
	return time.Time{}
}

// unwrap removes the wrapper that grep, Docker or another program added to a line. It returns an empty line if the line
// does not have the expected wrapper.
func (l *logFile) unwrap(line []byte) []byte {
	if l.unwrapper != nil {
		line, _ = l.unwrapper.Unwrap(line)
	}
	return line
}

// detectCompression identifies compression formats other than gzip by their magic number. tool is the command that
// decompresses the format to standard output.
func detectCompression(magic []byte) (kind, tool string) {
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

// rejectUTF16 returns an error if the log is in UTF-16, which PowerShell's > operator writes.
func (l *logFile) rejectUTF16() error {
	if bom, _ := l.in.Peek(2); string(bom) != "\xff\xfe" && string(bom) != "\xfe\xff" {
		return nil
	}
	return hint.New(fmt.Sprintf("iconv -f UTF-16 -t UTF-8 %s | mxshield-agent replay -", l.name), "cannot read %s: UTF-16 is not supported", l.name)
}

func (l *logFile) close() {
	if l.lines != nil {
		l.lines.close()
	}
	if l.closer != nil {
		l.closer.Close()
		if l.lines != nil {
			<-l.lines.done
		}
	}
	if l.gzipReader != nil {
		l.gzipReader.Close()
	}
	l.gzipReader, l.closer, l.in, l.lines = nil, nil, nil, nil
}

func (l *logFile) next() ([]byte, error) {
	if l.lines == nil {
		l.lines = newLineReader(l.in)
	}
	line, err := l.lines.next()
	return l.unwrap(line), err
}

// dnsblErrorPhrases appear in the responses with which DNSBLs refuse to serve a resolver. Such responses are no
// evidence against the client.
var dnsblErrorPhrases = []string{"open resolver", "127.255.255.", "returnc/pub", "query limit", "query volume", "too many queries", "excessive number of queries", "queries are blocked", "access denied due to", "error: "}

// isDNSBLError reports whether a logged rejection was caused by a DNSBL error. It ignores the part of the line that the
// client controls.
func isDNSBLError(line []byte) bool {
	if i := bytes.Index(line, []byte(" from=<")); i >= 0 {
		line = line[:i]
	}
	text := bytes.ToLower(line)
	return slices.ContainsFunc(dnsblErrorPhrases, func(s string) bool { return bytes.Contains(text, []byte(s)) })
}

// progressBar shows how much has been read. It does nothing unless standard error is a terminal.
type progressBar struct{ bar *progressbar.ProgressBar }

func (r *replay) newProgressBar() *progressBar {
	if r.terminal == nil || !term.IsTerminal(int(r.terminal.Fd())) || r.opts.printEvents {
		return &progressBar{}
	}
	return &progressBar{progressbar.NewOptions64(0, progressbar.OptionSetWriter(r.terminal), progressbar.OptionShowBytes(true), progressbar.OptionFullWidth(),
		progressbar.OptionThrottle(100*time.Millisecond), progressbar.OptionClearOnFinish(), progressbar.OptionSetDescription("replay"))}
}

func (p *progressBar) addTotal(size int64) {
	if p.bar != nil {
		p.bar.ChangeMax64(p.bar.GetMax64() + size)
	}
}

func (p *progressBar) wrapReader(f io.Reader) io.Reader {
	if p.bar == nil {
		return f
	}
	return &progressReader{f, p.bar}
}

func (p *progressBar) finish() {
	if p.bar != nil {
		_ = p.bar.Finish()
	}
}

// progressReader advances the progress bar by the number of bytes read. If a log grows while it is read, the bar stops
// just short of 100%.
type progressReader struct {
	f   io.Reader
	bar *progressbar.ProgressBar
}

func (c *progressReader) Read(b []byte) (int, error) {
	n, err := c.f.Read(b)
	if remaining := c.bar.GetMax64() - 1 - c.bar.State().CurrentNum; remaining > 0 {
		_ = c.bar.Add64(min(int64(n), remaining))
	}
	return n, err
}
