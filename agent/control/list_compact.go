package control

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"net/netip"
	"time"
	"unicode/utf8"

	"github.com/mxshield/mxshield/agent/block"
)

// This file implements the compact form of a List, which mxshieldctl requests because encoding and decoding JSON would
// take most of the time of a long list. With encoding/gob, an export takes about a third more CPU time. The form is not
// part of the public API. Any change but a new flag needs a new media type, so that programs of different versions use
// JSON.
//
// A response is a sequence of rows, an empty row, and the List without its entries in JSON. Rows and texts start with
// their length, and numbers are varints. A text that equals that of the previous row is replaced by a single byte.

const compactListType = "application/vnd.mxshield.list.1"

var errInvalidCompactList = errors.New("the list is malformed")

// rareFields holds the fields of a Listed that few rows have. They are sent in JSON.
type rareFields struct {
	Target          string    `json:",omitzero"`
	FirewalledUntil time.Time `json:",omitzero"`
	Used            uint64    `json:",omitzero"`
	LastUsed        time.Time `json:",omitzero"`
	Activity        *Activity `json:",omitzero"`
}

// These are the bits of a row's flags.
const (
	rowLocal = 1 << iota
	rowEffective
	rowException
	rowCovered
	rowWidened
	rowOverridden
)

// writeCompactList writes a list in the compact form.
func writeCompactList(w io.Writer, stream *listStream) error {
	const writeSize = 64 << 10

	var buffer, row []byte
	var previous Listed
	count := 0
	for entries := range stream.batches {
		for i := range entries {
			var err error
			if row, err = appendRow(row[:0], &entries[i], &previous); err != nil {
				return err
			}
			previous = entries[i]
			buffer = appendSized(buffer, row)

			if len(buffer) >= writeSize {
				if _, err := w.Write(buffer); err != nil {
					return err
				}
				buffer = buffer[:0]
			}
		}
		count += len(entries)
	}

	if _, err := w.Write(appendSized(buffer, "")); err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(stream.counts(count))
}

// appendRow appends the fields of e in the order in which rowReader.row reads them.
func appendRow(b []byte, e, previous *Listed) ([]byte, error) {
	flags := flagIf(e.Local, rowLocal) | flagIf(e.Effective, rowEffective) | flagIf(e.Overridden, rowOverridden) |
		flagIf(e.Exception, rowException) | flagIf(e.Covered, rowCovered) | flagIf(e.Widened, rowWidened)
	for _, n := range [...]uint64{
		flags, uint64(e.Kind), uint64(e.Cause), uint64(e.Scope), uint64(e.List), uint64(e.Hits),
		uint64(e.Stamp), e.Epoch, e.Seq, e.Drops,
	} {
		b = binary.AppendUvarint(b, n)
	}
	b = appendTime(b, e.Since)
	b = appendTime(b, e.Until)

	var scratch [17]byte
	prefix, err := e.Prefix.AppendBinary(scratch[:0])
	if err != nil {
		return nil, err
	}
	b = appendSized(b, prefix)
	b = appendSized(b, e.Grounds)

	b = appendText(b, e.Origin, previous.Origin)
	b = appendText(b, e.Reason, previous.Reason)
	b = appendText(b, e.By, previous.By)
	b = appendText(b, e.Ignored, previous.Ignored)
	b = appendText(b, string(e.Rule), string(previous.Rule))

	rare := rareFields{e.Target, e.FirewalledUntil, e.Used, e.LastUsed, e.Activity}
	if rare == (rareFields{}) {
		return b, nil
	}
	text, err := json.Marshal(rare)
	return append(b, text...), err
}

func flagIf(isSet bool, flag uint64) uint64 {
	if isSet {
		return flag
	}
	return 0
}

func appendSized[T ~string | ~[]byte](b []byte, value T) []byte {
	return append(binary.AppendUvarint(b, uint64(len(value))), value...)
}

func appendTime(b []byte, t time.Time) []byte {
	b = binary.AppendUvarint(b, uint64(t.Unix()))
	return binary.AppendUvarint(b, uint64(t.Nanosecond()))
}

// These numbers precede a text.
const (
	sameText = 0
	newText  = 1
)

func appendText(b []byte, text, previous string) []byte {
	if text == previous {
		return append(b, sameText)
	}
	return appendSized(append(b, newText), text)
}

// A rowReader reads the values of the compact form. After an error, it returns zero values.
type rowReader struct {
	data []byte
	err  error
}

func (r *rowReader) fail() {
	r.data = nil
	r.err = errInvalidCompactList
}

func (r *rowReader) number() uint64 {
	n, size := binary.Uvarint(r.data)
	if size <= 0 {
		r.fail()
		return 0
	}
	r.data = r.data[size:]
	return n
}

// sized returns a part of the reader's data.
func (r *rowReader) sized() []byte {
	size := r.number()
	if size > uint64(len(r.data)) {
		r.fail()
		return nil
	}
	value := r.data[:size]
	r.data = r.data[size:]
	return value
}

func (r *rowReader) time() time.Time {
	seconds := r.number()
	nanoseconds := r.number()
	return time.Unix(int64(seconds), int64(nanoseconds)).UTC()
}

// text returns a text in which each byte of invalid UTF-8 is replaced, as in JSON.
func (r *rowReader) text(previous string) string {
	if r.number() == sameText {
		return previous
	}

	text := r.sized()
	if !utf8.Valid(text) {
		return string(bytes.Runes(text))
	}
	return string(text)
}

// row decodes all of the reader's data into e.
func (r *rowReader) row(e, previous *Listed) error {
	flags := r.number()
	e.Local = flags&rowLocal != 0
	e.Effective = flags&rowEffective != 0
	e.Overridden = flags&rowOverridden != 0
	e.Exception = flags&rowException != 0
	e.Covered = flags&rowCovered != 0
	e.Widened = flags&rowWidened != 0

	e.Kind = block.Kind(r.number())
	e.Cause = block.Cause(r.number())
	e.Scope = block.Scope(r.number())
	e.List = uint16(r.number())
	e.Hits = uint32(r.number())
	e.Stamp = block.Stamp(r.number())
	e.Epoch = r.number()
	e.Seq = r.number()
	e.Drops = r.number()
	e.Since = r.time()
	e.Until = r.time()

	if err := e.Prefix.UnmarshalBinary(r.sized()); err != nil {
		return err
	}
	if !e.Prefix.IsValid() {
		e.Prefix = netip.Prefix{}
	}
	if summary := r.sized(); len(summary) > 0 {
		e.Summary = bytes.Clone(summary)
	}

	e.Origin = r.text(previous.Origin)
	e.Reason = r.text(previous.Reason)
	e.By = r.text(previous.By)
	e.Ignored = r.text(previous.Ignored)
	e.Rule = block.Rule(r.text(string(previous.Rule)))
	if r.err != nil || len(r.data) == 0 {
		return r.err
	}

	var rare rareFields
	err := json.Unmarshal(r.data, &rare)
	e.Target = rare.Target
	e.FirewalledUntil = rare.FirewalledUntil
	e.Used = rare.Used
	e.LastUsed = rare.LastUsed
	e.Activity = rare.Activity
	return err
}
