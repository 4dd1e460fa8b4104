package resolve

import (
	"strings"
	"testing"
)

func TestNormalizeName(t *testing.T) {
	for name, want := range map[string]string{
		"MX.Example.ORG.": "mx.example.org",
		"example.org":     "example.org",
		".":               "",
	} {
		if got := NormalizeName(name); got != want {
			t.Errorf("NormalizeName(%q) = %q, want %q", name, got, want)
		}
	}
}

func TestHasValidLabels(t *testing.T) {
	longest := strings.Repeat("a", maxLabelLen)
	for name, want := range map[string]bool{
		"_spf.mx-1.example.org": true,
		longest + ".org":        true,
		longest + "a.org":       false,
		"Example.org":           false,
		"example..org":          false,
		"example.org.":          false,
		"":                      false,
	} {
		if got := HasValidLabels(name); got != want {
			t.Errorf("HasValidLabels(%q) = %t, want %t", name, got, want)
		}
	}
}

func TestInDomain(t *testing.T) {
	for _, tt := range []struct {
		name, domain string
		want         bool
	}{
		{"example.org", "example.org", true},
		{"mx.example.org", "example.org", true},
		{"mx.example.org.", "example.org.", true},
		{"myexample.org", "example.org", false},
		{"org", "example.org", false},
		{"example.org.", "", false},
		{"", "", false},
	} {
		if got := InDomain(tt.name, tt.domain); got != tt.want {
			t.Errorf("InDomain(%q, %q) = %t, want %t", tt.name, tt.domain, got, tt.want)
		}
	}
}
