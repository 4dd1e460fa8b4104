package tail

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"hash/crc32"
	"io"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/logs/stream"
)

const (
	fingerprintLines = 8       // number of recent lines that a fingerprint identifies
	fingerprintBytes = 4 << 10 // number of bytes that loadFingerprint searches for these lines
	maxStampedPrefix = 128     // number of bytes at the start of a line that are searched for a timestamp
)

// A lineHash identifies a line. The upper half is its length without the newline, and the lower half is its CRC. It is
// computed for every line, so it must be cheap. The zero value matches only an empty line.
type lineHash uint64

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func hashLine(line []byte) lineHash {
	return lineHash(len(line))<<32 | lineHash(crc32.Checksum(line, castagnoli))
}

func (h lineHash) lineLen() int64 { return int64(h >> 32) }

// A fingerprint describes the part of a log file that has been read: its first line, its last eight lines, and the
// period that they span. If an administrator edits the log, for example with sed -i, all offsets may change. The
// fingerprint then shows which lines of the new file are old. The zero value describes no lines.
//
// The reader calls add for each line, and updateTimes once per batch, because parsing timestamps is slow.
type fingerprint struct {
	fingerprintData
	readAt   time.Time // time at which the last line was read
	lastLine []byte    // start of the last line, until updateTimes has parsed it
}

// fingerprintData is the part of a fingerprint that is stored in a checkpoint, in the order of its fields.
type fingerprintData struct {
	First  lineHash                   // the first line, as far as it is within stream.MaxHeadSize
	Recent [fingerprintLines]lineHash // the last lines, newest first
	End    int64                      // offset after the newline of Recent[0]
	// FirstTime and LastTime are the timestamps of the first and the last line in Unix microseconds, or 0. They are
	// compared only with timestamps from the same log, so its time zone does not matter.
	FirstTime, LastTime int64
}

// isEmpty reports whether the fingerprint describes no lines.
func (fp *fingerprintData) isEmpty() bool { return fp.End == 0 }

// add records a line that ends at the given offset.
func (fp *fingerprint) add(line []byte, end int64) {
	if len(line) == 0 {
		return
	}

	copy(fp.Recent[1:], fp.Recent[:])
	fp.Recent[0] = hashLine(line)
	fp.End = end
	fp.lastLine = append(fp.lastLine[:0], line[:min(len(line), maxStampedPrefix)]...)
}

// updateTimes completes the fingerprint after calls of add. head holds the first bytes of the file.
func (fp *fingerprint) updateTimes(head []byte, parse stream.TimestampFunc) {
	if len(fp.lastLine) == 0 {
		return // no line has been added since the last call
	}

	if fp.First == 0 {
		fp.First, fp.FirstTime = describeFirstLine(head, parse)
	}
	if t := lineTime(fp.lastLine, parse); t != 0 {
		fp.LastTime = t
	}

	fp.readAt = time.Now()
	fp.lastLine = fp.lastLine[:0]
}

// describeFirstLine returns the hash and the timestamp of the first line in head.
func describeFirstLine(head []byte, parse stream.TimestampFunc) (lineHash, int64) {
	line, _, _ := bytes.Cut(head, []byte("\n"))
	return hashLine(line), lineTime(line, parse)
}

// lineTime returns the timestamp of a line in Unix microseconds, or 0 if it has none or parse is nil.
func lineTime(line []byte, parse stream.TimestampFunc) int64 {
	if parse == nil {
		return 0
	}
	t, ok := parse(line[:min(len(line), maxStampedPrefix)], time.Now().UTC())
	if !ok {
		return 0
	}
	return t.UnixMicro()
}

// endsIn reports whether file still has the last line at the same offset. It returns true if there is no last line, and
// after a read error, which the next read reports.
func (fp *fingerprintData) endsIn(file io.ReaderAt) bool {
	if fp.isEmpty() {
		return true
	}

	line := make([]byte, fp.Recent[0].lineLen())
	newlineOffset := fp.End - 1
	_, err := file.ReadAt(line, newlineOffset-int64(len(line)))
	if err != nil {
		return err != io.EOF
	}
	return hashLine(line) == fp.Recent[0]
}

// linesAfter returns how many lines followed the given line. ok is false if it is not one of the recent lines.
func (fp *fingerprintData) linesAfter(line []byte) (n int, ok bool) {
	n = slices.Index(fp.Recent[:], hashLine(line))
	return n, n >= 0 && len(line) > 0
}

// encode returns the text that a checkpoint stores, or "" if the fingerprint describes no lines.
func (fp *fingerprintData) encode() string {
	if fp.isEmpty() {
		return ""
	}
	b, _ := binary.Append(nil, binary.BigEndian, fp) // cannot fail: all fields have a fixed size
	return base64.RawURLEncoding.EncodeToString(b)
}

// decodeFingerprint is the inverse of encode. If text is invalid, the result describes no lines.
func decodeFingerprint(text string) *fingerprintData {
	fp := new(fingerprintData)
	b, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil {
		return fp
	}

	// The last line must have a possible length, because endsIn allocates and reads that many bytes.
	_, err = binary.Decode(b, binary.BigEndian, fp)
	lastLen := fp.Recent[0].lineLen()
	if err != nil || lastLen > stream.MaxLine || lastLen >= fp.End {
		return new(fingerprintData)
	}
	return fp
}

// loadFingerprint sets the fingerprint from the lines before the read position. It is for a file whose earlier lines
// were skipped, or were read by a previous run.
func (f *openFile) loadFingerprint(parse stream.TimestampFunc) {
	start := max(0, f.pos-fingerprintBytes)
	buf := make([]byte, f.pos-start)
	if _, err := f.text.ReadAt(buf, start); err != nil {
		return // the next read reports the error or the truncation
	}

	f.fingerprint = fingerprint{}
	end := start
	for line := range bytes.Lines(buf) {
		isWhole := end > start || start == 0 // the first line in the buffer may lack its beginning
		end += int64(len(line))
		if text, ok := bytes.CutSuffix(line, []byte("\n")); ok && isWhole {
			f.fingerprint.add(text, end)
		}
	}
	f.fingerprint.updateTimes(f.head, parse)
}
