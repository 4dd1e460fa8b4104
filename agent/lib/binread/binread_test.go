package binread

import (
	"bytes"
	"testing"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// A sample has one field of each type.
type sample struct {
	u8       uint8
	u16      uint16
	u32      uint32
	u64      uint64
	f32      float32
	text     string
	unsigned uint64
	signed   int64
}

const encodedSample = "\x01" + "\x02\x01" + "\x04\x03\x02\x01" + "\x08\x07\x06\x05\x04\x03\x02\x01" +
	"\x00\x00\xc0\x3f" + "mx" + "\xac\x02" + "\x05"

func readSample(r *Reader) sample {
	return sample{
		u8:       r.Uint8(),
		u16:      r.Uint16(),
		u32:      r.Uint32(),
		u64:      r.Uint64(),
		f32:      r.Float32(),
		text:     string(r.Bytes(2)),
		unsigned: r.Uvarint(),
		signed:   r.Varint(),
	}
}

func TestReadsFieldsInOrder(t *testing.T) {
	r := New([]byte(encodedSample))
	want := sample{1, 0x0102, 0x01020304, 0x0102030405060708, 1.5, "mx", 300, -3}
	if got := readSample(r); got != want {
		t.Errorf("readSample() = %+v, want %+v", got, want)
	}
	if !r.Done() {
		t.Error("Done() = false after the last field, want true")
	}
}

func TestTruncatedInputFails(t *testing.T) {
	for size := range len(encodedSample) {
		r := New([]byte(encodedSample[:size]))
		readSample(r)
		if !r.Failed {
			t.Errorf("Failed = false for the first %d bytes, want true", size)
		}
	}
}

func TestTrailingInputIsNotDone(t *testing.T) {
	r := New([]byte(encodedSample + "x"))
	readSample(r)
	if r.Done() {
		t.Error("Done() = true with one unread byte, want false")
	}
}

func TestOverlongVarintFails(t *testing.T) {
	r := New(bytes.Repeat([]byte{0xff}, 11))
	if got := r.Uvarint(); got != 0 || !r.Failed {
		t.Errorf("Uvarint() = %d with Failed = %v, want 0 with true", got, r.Failed)
	}
}

func TestFailureIsPermanent(t *testing.T) {
	r := New(nil)
	r.Require(false)
	r.Require(true)
	if r.Done() {
		t.Error("Done() = true after a failed condition, want false")
	}
}
