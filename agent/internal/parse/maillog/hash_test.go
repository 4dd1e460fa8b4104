package maillog

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestToLowerASCII8ChangesOnlyCapitals(t *testing.T) {
	for c := range uint64(256) {
		lower := c
		if 'A' <= c && c <= 'Z' {
			lower += 'a' - 'A'
		}

		for position := range 8 {
			shift := 8 * position
			got := ToLowerASCII8(c << shift)
			if want := lower << shift; got != want {
				t.Errorf("ToLowerASCII8 of byte %#x at position %d = %#x, want %#x", c, position, got, want)
			}
		}
	}

	// The first and last capitals stand between bytes that must not change.
	mixed := binary.BigEndian.Uint64([]byte("\xffZA@{[a\x00"))
	want := binary.BigEndian.Uint64([]byte("\xffza@{[a\x00"))
	if got := ToLowerASCII8(mixed); got != want {
		t.Errorf("ToLowerASCII8(%#x) = %#x, want %#x", mixed, got, want)
	}
}

// similarInputs returns 200,000 inputs of four kinds, which differ little within each kind. Some occur twice.
func similarInputs() (texts, binaries [][]byte) {
	rnd := rand.New(rand.NewPCG(1, 2))
	for i := range 50_000 {
		number := fmt.Appendf(nil, "%X", i)
		address := fmt.Appendf(nil, "user%d@example.org", i)
		zeros := make([]byte, i%16) // these differ only in length
		texts = append(texts, number, address, zeros)

		mostlyZeros := make([]byte, 16)
		mostlyZeros[rnd.IntN(16)] = byte(i)
		mostlyZeros[rnd.IntN(16)] = byte(i >> 8)
		binaries = append(binaries, mostlyZeros)
	}
	return texts, binaries
}

func TestHashAvoidsCollisionsAndFoldsCase(t *testing.T) {
	const seed, otherSeed = 7, 8
	texts, binaries := similarInputs()

	seen := map[uint64]string{}
	for _, b := range slices.Concat(texts, binaries) {
		h := hash(seed, b)
		if other, ok := seen[h]; ok && other != string(b) {
			t.Fatalf("%q and %q have the hash %x, want different ones", other, b, h)
		}
		seen[h] = string(b)

		if hash(otherSeed, b) == h {
			t.Fatalf("%q has the hash %x with two seeds, want different ones", b, h)
		}
	}

	for _, text := range texts {
		upper, lower := bytes.ToUpper(text), bytes.ToLower(text)
		if hashFold(seed, upper) != hashFold(seed, lower) {
			t.Fatalf("hashFold differs for %q and %q, want the same hash", upper, lower)
		}
	}
}
