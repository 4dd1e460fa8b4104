package record

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"io"
	"iter"
	"reflect"
)

// This file reads the export format of journalctl, which takes it half the CPU time of JSON. Each field is a line, and
// an empty line ends the entry:
//
//	__CURSOR=s=aa5d66...
//	_UID=0
//	MESSAGE=connect from unknown[192.0.2.1]
//
// A value that is not printable, or has a newline, is in binary form. The name then stands alone in its line, and is
// followed by a length of 64 bits, the value, and a newline. See https://systemd.io/JOURNAL_EXPORT_FORMATS/.

const (
	// maxFieldLen is the length of NAME=VALUE from which journalctl omits a value in JSON. The export format has no
	// limit, so the same one is applied here.
	maxFieldLen = 4096
	// maxJSONLen limits an entry in JSON, in which a value can be an array of numbers.
	maxJSONLen = 256 << 10
)

// ScanJournal yields the records in the output of journalctl, in the export format or in JSON. A malformed entry yields
// a record without a cursor. Notices such as "-- No entries --", and an incomplete last entry, are skipped.
func ScanJournal(in io.Reader) iter.Seq[Record] {
	return func(yield func(Record) bool) {
		r := bufio.NewReaderSize(in, maxJSONLen)
		for {
			record, err := readEntry(r)
			if err != nil || !yield(record) {
				return
			}
		}
	}
}

func readEntry(r *bufio.Reader) (Record, error) {
	var entry journalEntry
	for {
		line, err := readLineStart(r)
		if err != nil {
			return Record{}, err
		}

		name, value, isText := bytes.Cut(line, []byte("="))
		switch {
		case bytes.HasPrefix(line, []byte("{")):
			record, _ := ParseJournal(line)
			return record, nil
		case len(line) == 0 && entry.Cursor != nil:
			record, _ := entry.record()
			return record, nil
		case !isFieldName(name):
			continue
		case string(name) == "__CURSOR":
			// journalctl does not end an entry that it cannot read completely. Its user must not pass to the next one.
			entry = journalEntry{}
		}

		target := entry.fieldNamed(name)
		limit := maxFieldLen - len(name) - len("=")
		if !isText {
			if value, err = readBinaryValue(r); err != nil {
				return Record{}, err
			}
		}
		if target != nil && *target == nil && len(value) < limit {
			*target = bytes.Clone(value)
		}
	}
}

// readLineStart reads a line, and returns it without its newline. The result is valid until the next read. A line that
// is longer than the buffer is truncated to maxFieldLen bytes.
func readLineStart(r *bufio.Reader) ([]byte, error) {
	line, err := r.ReadSlice('\n')
	if err == bufio.ErrBufferFull {
		line = bytes.Clone(line[:maxFieldLen])
	}
	for err == bufio.ErrBufferFull {
		_, err = r.ReadSlice('\n')
	}
	return bytes.TrimSuffix(line, []byte("\n")), err
}

// readBinaryValue reads a value in binary form, and returns at most its first maxFieldLen bytes.
func readBinaryValue(r *bufio.Reader) ([]byte, error) {
	var length uint64
	if err := binary.Read(r, binary.LittleEndian, &length); err != nil {
		return nil, err
	}

	value := make([]byte, min(length, maxFieldLen))
	if _, err := io.ReadFull(r, value); err != nil {
		return nil, err
	}
	_, err := r.Discard(int(length) - len(value) + len("\n"))
	return value, err
}

func isFieldName(name []byte) bool {
	isInvalid := func(c rune) bool { return c != '_' && (c < 'A' || c > 'Z') && (c < '0' || c > '9') }
	return len(name) > 0 && !bytes.ContainsFunc(name, isInvalid)
}

// fieldNamed returns the field of e that has the given name in the journal, or nil if there is none.
func (e *journalEntry) fieldNamed(name []byte) *field {
	i, ok := journalFieldIndex[string(name)]
	if !ok {
		return nil
	}
	return reflect.ValueOf(e).Elem().Field(i).Addr().Interface().(*field)
}

// journalFieldIndex maps the name in each tag of journalEntry to the index of its field.
var journalFieldIndex = func() map[string]int {
	index := map[string]int{}
	for i, f := range reflect.VisibleFields(reflect.TypeFor[journalEntry]()) {
		index[f.Tag.Get("json")] = i
	}
	return index
}()
