package format

// This file defines the bytes that each placeholder matches.

const (
	digits  = "0123456789"
	idBytes = digits + "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ_.+/=-"
	ipBytes = digits + "abcdefABCDEF:."
)

// A byteSet is a lookup table that is true for each byte in the set.
type byteSet [256]bool

func newByteSet(s string) *byteSet {
	var set byteSet
	for i := range len(s) {
		set[s[i]] = true
	}
	return &set
}

// leading returns the number of bytes at the start of b that are in the set.
func (s *byteSet) leading(b []byte) int {
	n := 0
	for n < len(b) && s[b[n]] {
		n++
	}
	return n
}

// trailing returns the number of bytes at the end of b that are in the set.
func (s *byteSet) trailing(b []byte) int {
	n := len(b)
	for n > 0 && s[b[n-1]] {
		n--
	}
	return len(b) - n
}

var (
	// allowedByteSets has the bytes that each placeholder with a fixed alphabet matches.
	allowedByteSets = [...]*byteSet{
		fieldIP:      newByteSet(ipBytes),
		fieldSession: newByteSet(idBytes),
		fieldNumber:  newByteSet(digits),
		fieldPort:    newByteSet(digits),
		fieldID:      newByteSet(idBytes),
	}

	// wordBytes has the bytes that {word} matches: all except spaces, control characters and the double quote.
	wordBytes = func() *byteSet {
		var set byteSet
		for c := range set {
			set[c] = c > ' ' && c != '"' && c != '\x7f'
		}
		return &set
	}()
)

// wordLen returns the length of the {word} at the start of b.
func wordLen(b []byte) int { return wordBytes.leading(b) }

// valueBytes returns the character set of a placeholder that is not free text.
func (s segment) valueBytes() *byteSet {
	if s.word {
		return wordBytes
	}
	return allowedByteSets[s.placeholder]
}
