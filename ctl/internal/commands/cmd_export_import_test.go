package commands

import (
	"strings"
	"testing"
)

// importError returns the error from importing text.
func importError(text string) error {
	const skipKnown = false
	_, err := convertExportToOrders(strings.NewReader(text), skipKnown)
	return err
}

func TestImportErrorsDescribeTheFile(t *testing.T) {
	// Each invalid entry follows a valid one, which has a byte order mark and a Windows line end.
	const valid = "\ufeff" + `{"kind":"block","prefix":"192.0.2.7/32"}` + "\r\n"
	for text, want := range map[string]string{
		`[{"ip":"192.0.2.7"}]`:                  "found a JSON array, but an export has one JSON object per line",
		`{"kind":"block","prefix":7}`:           `field "prefix" must be a string`,
		`{"kind":"block","prefix":"192.0.2.7"}`: `field "prefix" must be in CIDR notation, such as "192.0.2.7/32"`,
		`{"kind":"block"}`:                      `field "prefix" must be in CIDR notation, such as "192.0.2.7/32"`,
		`{"kind":"block","until":"May"}`:        `"May" is not a time in RFC 3339 format`,
		`{"kind":"block","until":5}`:            `fields "since" and "until" must be strings`,
		`{"ip":"192.0.2.7"}`:                    "not a block or an allowlist entry",
	} {
		want = "entry 2: " + want
		err := importError(valid + text)
		if err == nil || err.Error() != want {
			t.Errorf("importing %s returned %v, want %s", text, err, want)
		}
	}
}

func TestImportRejectsOverlongEntry(t *testing.T) {
	text := `{"kind":"block","reason":"` + strings.Repeat("x", 2<<20)

	err := importError(text)

	const want = "entry 1: a JSON value is larger than the limit of 1 MB"
	if err == nil || err.Error() != want {
		t.Errorf("importing a string of 2 MB returned %v, want %s", err, want)
	}
}
