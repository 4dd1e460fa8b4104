package commands

import (
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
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

func TestImportRejectsMoreEntriesThanTheAgentTakes(t *testing.T) {
	const expired = `{"kind":"block","prefix":"192.0.2.7/32","until":"2020-01-01T00:00:00Z"}` + "\n"
	const permanent = `{"kind":"block","prefix":"192.0.2.7/32"}` + "\n"
	atLimit := expired + strings.Repeat(permanent, block.MaxManual)

	if err := importError(atLimit); err != nil {
		t.Errorf("importing %d unexpired entries returned %v, want no error", block.MaxManual, err)
	}
	if err := importError(atLimit + permanent); err == nil || !strings.Contains(err.Error(), "have not expired") {
		t.Errorf("importing one more returned %v, want an error about the limit", err)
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
