package control

import (
	"strings"
	"testing"
)

func TestFieldsOfExportRequireImported(t *testing.T) {
	const block = `"kind":"block","prefix":"192.0.2.7/32",`
	for _, fields := range []string{
		`"kind":"allow","name":"spf:example.org"`,
		block + `"by":"alice"`,
		block + `"since":"2026-11-22T12:00:00Z"`,
		block + `"cause":"dictionary"`,
		block + `"cause":"dictionary","stamp":1,"hits":1,"summary":"AQ=="`,
		block + `"cause":"dnsbl","list":7`,
	} {
		_, err := readOrders(strings.NewReader("{" + fields + "}"))
		if err == nil || !strings.Contains(err.Error(), `require "imported"`) {
			t.Errorf("{%s} gives the error %v, want one that names the missing field", fields, err)
		}
		if _, err := readOrders(strings.NewReader(`{"imported":true,` + fields + "}")); err != nil {
			t.Errorf("{%s} with imported gives the error %v, want none", fields, err)
		}
	}
}

func TestImportedOrderRejectsMisplacedFields(t *testing.T) {
	for _, fields := range []string{
		`"kind":"block","cause":"feed"`,
		`"kind":"block","cause":"manual","stamp":1`,
		`"kind":"block","hits":1`,
		`"kind":"clear","cause":"dictionary"`,
		`"kind":"allow","name":"spf:example.org"`,
		`"kind":"block","by":"` + strings.Repeat("x", 256) + `"`,
	} {
		body := `{"imported":true,"prefix":"192.0.2.7/32",` + fields + "}"
		if _, err := readOrders(strings.NewReader(body)); err == nil {
			t.Errorf("{%s} is accepted, want an error", fields)
		}
	}
}
