package wordscan

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestLinesAgreesWithSubstringSearch(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	randomText := func(length int) string {
		const alphabet = "aAbB@`1" // "@" and "`" differ only in the bit of the case
		text := make([]byte, length)
		for i := range text {
			text[i] = alphabet[random.IntN(len(alphabet))]
		}
		return string(text)
	}

	for range 2000 {
		var words []string
		minLen := sampleLen + random.IntN(20)
		for range random.IntN(6) {
			words = append(words, randomText(minLen+random.IntN(4)))
		}

		var lines []string
		want := map[int]string{}
		offset := 0
		for range random.IntN(10) {
			line := randomText(random.IntN(30))
			if len(words) > 0 && random.IntN(3) == 0 {
				line += strings.ToUpper(words[random.IntN(len(words))]) + randomText(random.IntN(3))
			}
			isInLine := func(word string) bool { return strings.Contains(strings.ToLower(line), strings.ToLower(word)) }
			if slices.ContainsFunc(words, isInLine) {
				want[offset] = line
			}
			lines = append(lines, line)
			offset += len(line) + 1
		}

		text := []byte(strings.Join(lines, "\n"))
		set := New(words...)
		got := map[int]string{}
		for offset, line := range set.Lines(text) {
			got[offset] = string(line)
		}
		if !maps.Equal(got, want) || set.Matches(text) != (len(want) > 0) {
			t.Fatalf("lines of %q with one of %q = %v, want %v", text, words, got, want)
		}
	}
}

func TestShortWordMatchesEveryLine(t *testing.T) {
	got := maps.Collect(New("10.", "example").Lines([]byte("a\n\nb\n")))
	if want := []int{0, 2, 3}; !slices.Equal(slices.Sorted(maps.Keys(got)), want) {
		t.Errorf("got the lines %v, want those at %v", got, want)
	}
}
