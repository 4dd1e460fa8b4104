package maillog

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
)

func TestToLowerASCII8ChangesOnlyCapitals(t *testing.T) {
	for c := range 256 {
		for i := range 8 {
			got := ToLowerASCII8(uint64(c) << (8 * i))
			want := uint64(bytes.ToLower([]byte{byte(c)})[0])
			if c >= 0x80 {
				want = uint64(c) // non-ASCII bytes are unchanged
			}
			if got != want<<(8*i) {
				t.Errorf("ToLowerASCII8 of byte %#x at position %d = %#x, want %#x", c, i, got, want<<(8*i))
			}
		}
	}

	const mixed, want uint64 = 0xff5a41407b5b6100, 0xff7a61407b5b6100
	if got := ToLowerASCII8(mixed); got != want {
		t.Errorf("ToLowerASCII8(%#x) = %#x, want %#x", mixed, got, want)
	}
}

func TestHashAvoidsCollisionsAndFoldsCase(t *testing.T) {
	seen := map[uint64]string{}
	rnd := rand.New(rand.NewPCG(1, 2))
	for i := range 200_000 {
		b := fmt.Appendf(nil, "%X", i)
		switch i % 4 {
		case 1:
			b = bytes.Repeat([]byte{0}, i%64/4) // these inputs differ only in length
		case 2:
			b = fmt.Appendf(nil, "user%d@example.org", i)
		case 3:
			b = make([]byte, 16)
			b[rnd.IntN(16)], b[rnd.IntN(16)] = byte(i), byte(i>>8)
		}

		h := hash(7, b)
		if other, ok := seen[h]; ok && other != string(b) {
			t.Fatalf("%q and %q have the hash %x, want different ones", other, b, h)
		}
		seen[h] = string(b)
		if hash(8, b) == h {
			t.Fatalf("%q has the hash %x with two seeds, want different ones", b, h)
		}

		isASCII := i%4 != 3
		upper, lower := bytes.ToUpper(b), bytes.ToLower(b)
		if isASCII && hashFold(7, upper) != hashFold(7, lower) {
			t.Fatalf("hashFold differs for %q and %q, want the same hash", upper, lower)
		}
	}
}
