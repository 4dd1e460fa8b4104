package tail

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"
)

// Bounds of a mark.
const (
	markVersion  = 1
	maxMark      = 64 << 10
	maxPositions = 128
	maxCursor    = 1024
	headMax      = 256 // bytes at the start of a file that are hashed
	headHex      = 32  // hex digits of the hash that are kept
)

// errMark is wrapped by every error about a mark that cannot be used.
var errMark = errors.New("unusable checkpoint")

// mark is the checkpoint of an input. It has positions in files, or a cursor in the journal. It is stored as JSON of at most 64 KiB:
//
//	{"v":1,"time":1795316820674122,"files":[{"dev":2049,"ino":131,"off":5120,"n":256,"head":"9f86d081884c7d65..."}]}
//	{"v":1,"time":1795316820674122,"cursor":"s=aa5d66...;i=3;b=eb9d18...;m=31170de6;t=660d4c55c8fb2;x=36e846a2247fd1da"}
//
// There are several files while a rotated one is being finished. Without a cursor, all journal records after the time are still to be read.
type mark struct {
	Version int        `json:"v"`
	Time    int64      `json:"time"` // microseconds since 1970: of the newest journal record, or of the last complete look at the files
	Files   []position `json:"files,omitempty"`
	Cursor  string     `json:"cursor,omitempty"`
	// Zones is set if stamps of the files are in another time zone than the host's. 0.1.0 refuses such a mark.
	Zones map[string]int `json:"zones,omitempty"`
}

// position is a place in a file. The hash of the first bytes identifies the file, because the inode number of a deleted file is
// soon that of another one.
type position struct {
	Dev    uint64 `json:"dev"`
	Ino    uint64 `json:"ino"`
	Offset int64  `json:"off"`
	N      int    `json:"n"`    // the hash is of so many bytes
	Head   string `json:"head"` // the first half of their SHA-256; empty if N is 0
}

func (m mark) encode() []byte {
	m.Version = markVersion
	b, err := json.Marshal(m)
	if err != nil { // cannot be: plain numbers and strings
		return nil
	}
	return b
}

func (m mark) when() time.Time { return time.UnixMicro(m.Time) }

// decodeMark reads what encode wrote. Anything else is an error.
func decodeMark(b []byte) (mark, error) {
	if len(b) > maxMark {
		return mark{}, fmt.Errorf("%w: %d bytes long", errMark, len(b))
	}
	var m mark
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	if err := d.Decode(&m); err != nil {
		return mark{}, fmt.Errorf("%w: %v", errMark, err)
	}
	if _, err := d.Token(); err != io.EOF {
		return mark{}, fmt.Errorf("%w: text after its end", errMark)
	}
	switch {
	case m.Version != markVersion:
		return mark{}, fmt.Errorf("%w: version %d, want %d", errMark, m.Version, markVersion)
	case m.Time < 0:
		return mark{}, fmt.Errorf("%w: time %d", errMark, m.Time)
	case len(m.Files) > maxPositions:
		return mark{}, fmt.Errorf("%w: %d files", errMark, len(m.Files))
	case len(m.Files) > 0 && m.Cursor != "":
		return mark{}, fmt.Errorf("%w: both of files and of the journal", errMark)
	case !validZones(m.Zones):
		return mark{}, fmt.Errorf("%w: time zones %.200v", errMark, m.Zones)
	case !validCursor(m.Cursor):
		return mark{}, fmt.Errorf("%w: cursor %.40q", errMark, m.Cursor)
	}
	for _, p := range m.Files {
		digits, err := hex.DecodeString(p.Head)
		if err != nil || p.Offset < 0 || p.N < 0 || p.N > headMax || (p.N > 0) != (len(digits) == headHex/2) || (p.N == 0 && p.Head != "") {
			return mark{}, fmt.Errorf("%w: position %+v", errMark, p)
		}
	}
	return m, nil
}

// validCursor says whether s can be an argument of journalctl: empty, or printable ASCII without blanks.
func validCursor(s string) bool {
	if len(s) > maxCursor {
		return false
	}
	for i := range len(s) {
		if s[i] <= ' ' || s[i] >= 0x7f {
			return false
		}
	}
	return true
}

func headHash(head []byte) string {
	if len(head) == 0 {
		return ""
	}
	sum := sha256.Sum256(head)
	return hex.EncodeToString(sum[:])[:headHex]
}
