package stream

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/parse/record"
)

// These constants define the version and the size limits of a checkpoint.
const (
	checkpointVersion  = 1
	maxCheckpointSize  = 64 << 10
	maxCheckpointFiles = 128
	maxCursorLen       = 1024
	MaxHeadSize        = 256 // number of bytes at the start of a file that are hashed
	headHashDigits     = 32  // number of hex digits of the hash that are stored
)

// ErrBadCheckpoint is wrapped by every error about an unusable checkpoint.
var ErrBadCheckpoint = errors.New("invalid checkpoint")

// Checkpoint is the read position of an input: either positions in files or a journal cursor. It is stored as at most
// 64 KiB of JSON:
//
//	{"v":1,"time":1795316820674122,"files":[{"dev":2049,"ino":131,"off":5120,"n":256,"head":"9f86d081884c7d65..."}]}
//	{"v":1,"time":1795316820674122,"cursor":"s=aa5d66...;i=3;b=eb9d18...;m=31170de6;t=660d4c...;x=36e846..."}
//
// It lists several files while a rotated file is still being read. If a journal checkpoint has no cursor, all records
// after Time are unread.
type Checkpoint struct {
	Version int `json:"v"`
	// Time is the time of the newest journal record or of the last complete poll of the files, in Unix microseconds.
	Time   int64      `json:"time"`
	Files  []Position `json:"files,omitempty"`
	Cursor string     `json:"cursor,omitempty"`
	// Zones holds the detected time zone of each program in the log. It is set only if some zone differs from the
	// host's.
	Zones map[string]int `json:"zones,omitempty"`
}

// Position is an offset in a specific file. The file is identified by a hash of its first bytes, because inode numbers
// are quickly reused after a file is deleted.
type Position struct {
	Dev    uint64 `json:"dev"`
	Ino    uint64 `json:"ino"`
	Offset int64  `json:"off"`
	N      int    `json:"n"` // number of leading bytes that were hashed
	// Fingerprint is the encoded fingerprint of the lines before Offset; it may be empty. Its key differs from that of
	// Head only in case. Package json prefers the exact match.
	Fingerprint string `json:"HEAD,omitempty"`
	Head        string `json:"head"` // first half of the SHA-256 of the file's first N bytes; empty if N is 0
}

// WasEmpty reports whether the file was empty when p was recorded. Only the inode identifies such a file.
func (p Position) WasEmpty() bool { return p.N == 0 }

// Encode returns the JSON encoding of c.
func (c Checkpoint) Encode() []byte {
	c.Version = checkpointVersion
	b, _ := json.Marshal(c) // cannot fail: the struct holds only numbers and strings
	return b
}

// Timestamp returns c.Time as a time.
func (c Checkpoint) Timestamp() time.Time { return time.UnixMicro(c.Time) }

// DecodeCheckpoint parses and validates a checkpoint in its JSON encoding.
func DecodeCheckpoint(data []byte) (Checkpoint, error) {
	if len(data) > maxCheckpointSize {
		return Checkpoint{}, fmt.Errorf("%w: too large (%d bytes)", ErrBadCheckpoint, len(data))
	}

	var c Checkpoint
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&c); err != nil {
		return Checkpoint{}, fmt.Errorf("%w: %v", ErrBadCheckpoint, err)
	}
	if _, err := decoder.Token(); err != io.EOF {
		return Checkpoint{}, fmt.Errorf("%w: trailing data", ErrBadCheckpoint)
	}

	if err := c.validate(); err != nil {
		return Checkpoint{}, fmt.Errorf("%w: %v", ErrBadCheckpoint, err)
	}
	return c, nil
}

func (c Checkpoint) validate() error {
	switch {
	case c.Version != checkpointVersion:
		return fmt.Errorf("version %d, want %d", c.Version, checkpointVersion)
	case c.Time < 0:
		return fmt.Errorf("negative time %d", c.Time)
	case len(c.Files) > maxCheckpointFiles:
		return fmt.Errorf("too many files (%d)", len(c.Files))
	case len(c.Files) > 0 && c.Cursor != "":
		return errors.New("contains both file positions and a journal cursor")
	case !record.ValidZones(c.Zones):
		return errors.New("invalid time zone data")
	case !ValidCursor(c.Cursor):
		return fmt.Errorf("malformed cursor %.40q", c.Cursor)
	}

	for _, p := range c.Files {
		if p.Offset < 0 || !p.hasValidHead() {
			return fmt.Errorf("malformed position (inode %d, offset %d)", p.Ino, p.Offset)
		}
	}
	return nil
}

// hasValidHead reports whether p.Head can be the HeadHash of p.N bytes.
func (p Position) hasValidHead() bool {
	if p.WasEmpty() {
		return p.Head == ""
	}
	_, err := hex.DecodeString(p.Head)
	isHash := err == nil && len(p.Head) == headHashDigits
	return isHash && p.N > 0 && p.N <= MaxHeadSize
}

// ValidCursor reports whether s is safe to pass to journalctl: it must be empty, or printable ASCII without spaces.
func ValidCursor(s string) bool {
	return len(s) <= maxCursorLen && !strings.ContainsFunc(s, func(c rune) bool { return c <= ' ' || c >= 0x7f })
}

// HeadHash returns the value of Position.Head for a file that starts with head.
func HeadHash(head []byte) string {
	if len(head) == 0 {
		return ""
	}
	sum := sha256.Sum256(head)
	return hex.EncodeToString(sum[:])[:headHashDigits]
}
