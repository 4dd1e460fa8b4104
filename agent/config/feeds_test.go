package config

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestParseFeeds(t *testing.T) {
	cfg := mustParse(t, `feeds:
  - spamhaus-drop
  - {name: bad, url: "https://user:KEY@lists.example.org/bad.txt?key=KEY", every: 12h}
  - {name: own, file: /etc/mxshield/bad.txt}
  - {crowdsec: "http://127.0.0.1:8080", key_file: /etc/mxshield/crowdsec.key}
`)
	want := append(FeedPreset("spamhaus-drop"),
		Feed{Name: "bad", URL: "https://user:KEY@lists.example.org/bad.txt?key=KEY", Interval: 12 * time.Hour},
		Feed{Name: "own", File: "/etc/mxshield/bad.txt"},
		Feed{Name: "crowdsec", LAPI: "http://127.0.0.1:8080", KeyFile: "/etc/mxshield/crowdsec.key"})
	if diff := cmp.Diff(want, cfg.Feeds); diff != "" {
		t.Errorf("feeds mismatch (-want +got):\n%s", diff)
	}
}

// The errors must not reveal KEY, which stands for a secret in the URL of a feed.
func TestParseRejectsInvalidFeeds(t *testing.T) {
	for src, want := range map[string]string{
		"[drop]":                         "feeds[0]: unknown feed preset (available: spamhaus-drop)",
		"[spamhaus-drop, spamhaus-drop]": "feeds[1]: duplicate of feed spamhaus-drop-v4",
		"[[7]]":                          "expected a preset name or a mapping",
		"[{name: a}]":                    "exactly one of url, file and crowdsec",

		"[{name: a, url: 'https://a/', file: /a}]":     "exactly one of url, file and crowdsec",
		"[{url: 'https://a.example/KEY'}]":             `invalid feed name ""`,
		"[{name: ../a, file: /a}]":                     "invalid feed name",
		"[{name: a, url: 'ftp://a.example/KEY'}]":      "url is not a valid URL",
		"[{name: a, url: 'https://a.example/%zzKEY'}]": "url is not a valid URL",

		"[{name: a, url: 'https://a.example/KEY', every: 10m}]": `every: "10m" is not a duration from 1h to 2d`,

		"[{name: a, url: 'https://a.example/KEY', every: [7]}]": "every must be a non-empty string",
		"[{name: a, file: /a, every: 2h}]":                      "applies only to a feed with a url",
		"[{name: a, file: a.txt}]":                              `file: "a.txt" is not an absolute path`,
		"[{name: a, file: /a, key_file: /k}]":                   "apply only to a crowdsec feed",
		"[{name: a, file: /a, color: red}]":                     `unknown key "color"`,
		"[{crowdsec: 'http://127.0.0.1:8080'}]":                 "exactly one of key_file and key_env",

		"[{name: a, url: 'https://a/KEY'}, {name: b, url: 'https://a/KEY'}]": "feeds[1]: duplicate of feed a",
		"[" + strings.Repeat("spamhaus-drop, ", maxFeeds) + "spamhaus-drop]": "too many feeds",
	} {
		wantErrorWithoutSecret(t, "feeds: "+src+"\n", want, "KEY")
	}
}
