package config

import (
	"strings"
	"testing"
)

func TestCheckNameRejectsInvalidZoneNames(t *testing.T) {
	for name, wantValid := range map[string]bool{
		"bl.example.org":                 true,
		"bl.example.org.":                true,
		"":                               false,
		"org":                            false,
		"bl..example.org":                false,
		`bl\032.example.org`:             false,
		"bl.exämple.org":                 false,
		strings.Repeat("a.", 95) + "org": false, // too long to leave room for an IPv6 address
	} {
		if err := CheckZoneName(name); (err == nil) != wantValid {
			t.Errorf("CheckZoneName(%q) = %v, want valid: %t", name, err, wantValid)
		}
	}
}
