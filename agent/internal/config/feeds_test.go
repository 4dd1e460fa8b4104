package config

import (
	"reflect"
	"strings"
	"testing"
	"time"
)

func TestParseFeeds(t *testing.T) {
	c, err := Parse("f", []byte(`feeds:
  - spamhaus-drop
  - {name: bad, url: "https://user:KEY@lists.example.org/bad.txt?key=KEY", every: 12h}
  - {name: own, file: /etc/mxshield/bad.txt}
  - {crowdsec: "http://127.0.0.1:8080", key_file: /etc/mxshield/crowdsec.key}
`))
	if err != nil {
		t.Fatal(err)
	}
	want := append(FeedPreset("spamhaus-drop"),
		Feed{Name: "bad", URL: "https://user:KEY@lists.example.org/bad.txt?key=KEY", Interval: 12 * time.Hour},
		Feed{Name: "own", File: "/etc/mxshield/bad.txt"},
		Feed{Name: "crowdsec", LAPI: "http://127.0.0.1:8080", KeyFile: "/etc/mxshield/crowdsec.key"})
	if !reflect.DeepEqual(c.Feeds, want) {
		t.Errorf("%+v", c.Feeds)
	}
	for src, want := range map[string]string{
		"[drop]":                         "feeds[0]: is none of the feeds that are known by name: spamhaus-drop",
		"[spamhaus-drop, spamhaus-drop]": "feeds[1]: is there already, as spamhaus-drop-v4",
		"[7]":                            "is neither a name nor a mapping",
		"[{name: a}]":                    "needs one of url, file and crowdsec",
		"[{name: a, url: 'https://a/', file: /a}]":                           "needs one of url, file and crowdsec",
		"[{url: 'https://a.example/KEY'}]":                                   `"" is no name of a feed`,
		"[{name: ../a, file: /a}]":                                           "is no name of a feed",
		"[{name: a, url: 'ftp://a.example/KEY'}]":                            "url is no URL",
		"[{name: a, url: 'https://a.example/%zzKEY'}]":                       "url is no URL",
		"[{name: a, url: 'https://a.example/KEY', every: 10m}]":              `every: "10m" is not between 1h and 2d`,
		"[{name: a, url: 'https://a.example/KEY', every: 7}]":                "every is no text",
		"[{name: a, file: /a, every: 2h}]":                                   "every is for a url",
		"[{name: a, file: a.txt}]":                                           `file: "a.txt" is no path`,
		"[{name: a, file: /a, key_file: /k}]":                                "only crowdsec has a key",
		"[{name: a, file: /a, color: red}]":                                  `"color" is unknown`,
		"[{crowdsec: 'http://127.0.0.1:8080'}]":                              "needs one of key_file and key_env",
		"[{name: a, url: 'https://a/KEY'}, {name: b, url: 'https://a/KEY'}]": "feeds[1]: is there already, as a",
		"[" + strings.Repeat("spamhaus-drop, ", maxFeeds) + "spamhaus-drop]": "feeds are too many",
	} {
		if _, err := Parse("f", []byte("feeds: "+src+"\n")); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "KEY") {
			t.Errorf("%.100s: %v", src, err)
		}
	}
}
