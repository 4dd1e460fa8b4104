package gossip

import (
	"bytes"
	"encoding/hex"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestEnvelopeEncodingIsStable(t *testing.T) {
	b := append(appendEnvelope(nil, kindMessage, "mx1"), "hi"...)
	const golden = "01" + // version
		"01" + // kind
		"03" + "6d7831" + // the sender's name, "mx1"
		"6869" // the payload, "hi"
	if got := hex.EncodeToString(b); got != golden {
		t.Errorf("encoded envelope = %s, want %s", got, golden)
	}
}

func TestBatchIsSplitIntoItsMessages(t *testing.T) {
	want := [][]byte{[]byte("one"), bytes.Repeat([]byte("x"), 200)}
	b := appendEnvelope(nil, kindBatch, "mx1")
	for _, msg := range want {
		b = appendToBatch(b, msg)
	}
	env, err := parseEnvelope(b)
	if err != nil {
		t.Fatalf("parseEnvelope(%x): %v", b, err)
	}
	if env.kind != kindBatch || env.from != "mx1" {
		t.Fatalf("parseEnvelope returned kind %d from %q, want kind %d from mx1", env.kind, env.from, kindBatch)
	}
	got, err := splitBatch(env.payload)
	if err != nil {
		t.Fatalf("splitBatch(%x): %v", env.payload, err)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Fatalf("splitBatch mismatch (-want +got):\n%s", diff)
	}

	// The messages share a buffer, but appending to one must not reach the next.
	_ = append(got[0], "overwrites the next?"...)
	if got[1][0] != 'x' {
		t.Error("appending to one message of a batch overwrote the next")
	}
}

func TestInvalidEnvelopesAreRejected(t *testing.T) {
	for name, invalid := range map[string]string{
		"empty":               "",
		"unknown version":     "\x02\x01\x01a",
		"unknown kind":        "\x01\x09\x01a",
		"no name":             "\x01\x01\x00",
		"truncated name":      "\x01\x01\x05ab",
		"newline in the name": "\x01\x01\x02a\n",
	} {
		if env, err := parseEnvelope([]byte(invalid)); err == nil {
			t.Errorf("%s: parseEnvelope = %+v, want an error", name, env)
		}
	}
}

// In a batch, each message follows its length as a varint.
func TestInvalidBatchesAreRejected(t *testing.T) {
	for name, invalid := range map[string]string{
		"truncated":           "\x05abc",
		"zero length":         "\x00",
		"huge length":         "\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
		"unterminated length": strings.Repeat("\x80", 20),
		"too many messages":   strings.Repeat("\x01a", maxBatchMessages+1),
	} {
		if list, err := splitBatch([]byte(invalid)); err == nil {
			t.Errorf("%s: splitBatch returned %d messages, want an error", name, len(list))
		}
	}
}

func FuzzEnvelope(f *testing.F) {
	f.Add(append(appendEnvelope(nil, kindMessage, "mx1"), "hi"...))
	f.Add(appendToBatch(appendEnvelope(nil, kindBatch, "mx1"), []byte("one")))
	f.Fuzz(func(t *testing.T, b []byte) {
		env, err := parseEnvelope(b)
		if err != nil {
			return
		}
		if !validName(env.from) {
			t.Fatalf("parseEnvelope accepted the invalid name %q", env.from)
		}
		encoded := append(appendEnvelope(nil, env.kind, env.from), env.payload...)
		if !bytes.Equal(encoded, b) {
			t.Fatalf("the parsed envelope is encoded as %x, want %x", encoded, b)
		}

		list, err := splitBatch(env.payload)
		if err != nil {
			return
		}
		total := 0
		for _, m := range list {
			total += len(m)
		}
		if total > len(b) {
			t.Fatalf("splitBatch returned %d bytes, want at most the %d of the input", total, len(b))
		}
		if len(list) > maxBatchMessages {
			t.Fatalf("splitBatch returned %d messages, want at most %d", len(list), maxBatchMessages)
		}
	})
}
