package config

import (
	"strings"
	"testing"
)

func TestConfirmOnlyIsValidated(t *testing.T) {
	for dns, want := range map[string]string{
		"lists: [{zone: bl.example.net, confirm_only: true}]":   "",
		"lists: [{zone: bl.example.net, confirm_only: false}]":  "codes is required",
		"lists: [{zone: bl.spamcop.net, confirm_only: 1}]":      "expected true or false",
		"lists: [{zone: list.dnswl.org, confirm_only: true}]":   "is a DNSWL",
		"lists: [{zone: dbl.spamhaus.org, confirm_only: true}]": "lists domains",

		"lists: [{zone: a.example, confirm_only: true, codes: {127.0.0.2: 0}}]":      "no return code",
		"before_accept: true, lists: [{zone: zen.spamhaus.org, confirm_only: true}]": "only confirm rejections",
	} {
		_, err := Parse("test.yaml", []byte("dns: {"+dns+"}"))
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error = %v, want %q", dns, err, want)
		}
	}
}
