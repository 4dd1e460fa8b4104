package block

import (
	"testing"
	"time"

	"pgregory.net/rapid"
)

// mustRoundTrip encodes and decodes e, and checks that it is unchanged.
func mustRoundTrip(t testingT, e Entry) Entry {
	t.Helper()

	encoded, err := e.MarshalBinary()
	if err != nil {
		t.Fatalf("MarshalBinary(%+v): %v", e, err)
	}
	var decoded Entry
	if err := decoded.UnmarshalBinary(encoded); err != nil {
		t.Fatalf("UnmarshalBinary(%x): %v", encoded, err)
	}

	if decoded != e {
		t.Fatalf("decoded entry = %+v, want %+v", decoded, e)
	}
	return decoded
}

func TestEntryBinaryEncodingRoundTrips(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		e := drawEntry(t, t0)
		if e.Automatic() { // the drawn prefix may be too wide for an automatic block
			e.Prefix = mustPrefix("2001:db8:1:2::/64")
		}
		e.Origin = rapid.StringN(1, 20, 60).Draw(t, "origin")
		e.Stamp = StampAt(t0)
		e.Seq = 9
		if e.Grounds == "" { // an entry has either an evidence summary or a reason
			e.Reason = rapid.StringMatching(`[ -~ä]{0,40}`).Draw(t, "reason")
		}
		epoch := rapid.Uint64Range(0, 1).Draw(t, "epoch")
		e.setEpoch(epoch)

		mustRoundTrip(t, e)
	})
}

// FuzzEntry checks that whatever UnmarshalBinary accepts has a valid prefix and is encoded to the same bytes again.
func FuzzEntry(f *testing.F) {
	withEvidence := autoBlock("198.51.100.7", Dictionary, time.Hour, t0)
	withEvidence.Grounds = "\x00\x01"
	for _, e := range []Entry{
		autoBlock("198.51.100.7", Dictionary, time.Hour, t0),
		manualBlock("2001:db8::/32", forever),
		dnsblBlock("198.51.100.7", 9, time.Hour, t0),
		withEvidence,
	} {
		e.Origin = "mx1"
		e.setEpoch(0)
		b, err := e.MarshalBinary()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}

	f.Fuzz(func(t *testing.T, b []byte) {
		var e Entry
		if e.UnmarshalBinary(b) != nil {
			return
		}

		if err := checkWidth(e.Prefix, e.Automatic()); err != nil {
			t.Fatalf("UnmarshalBinary accepted %+v, want it rejected: %v", e, err)
		}

		again, err := e.MarshalBinary()
		if err != nil {
			t.Fatalf("MarshalBinary(%+v): %v", e, err)
		}
		if string(again) != string(b) {
			t.Fatalf("MarshalBinary(%+v) = %x, want the input %x", e, again, b)
		}
	})
}
