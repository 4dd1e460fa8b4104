package listfile

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestReadAllowlistAcceptsIgnoreIP(t *testing.T) {
	const output = "These IP addresses/networks are ignored:\n"
	tests := map[string]struct {
		text     string
		prefixes string
		want     IgnoreIP
	}{
		"output": {
			text:     output + "|- 127.0.0.0/8\n|- 198.18.6.0/24\n|- Office.example.net.\n|- 2001:db8::7\n`- ::1\n",
			prefixes: "198.18.6.0/24 2001:db8::7/128",
			want:     IgnoreIP{Hosts: []string{"office.example.net"}, LocalCount: 2},
		},
		"output without entries": {text: "No IP address/network is ignored\n"},
		"output of two jails": {
			text:     output + "`- 198.18.0.1\n" + output + "`- 198.18.0.2\n",
			prefixes: "198.18.0.1/32 198.18.0.2/32",
		},
		"output with a remark and a file": {
			text:     output + "|- #\n|- office\n|- file:///etc/friends\n`- 198.18.0.1\n",
			prefixes: "198.18.0.1/32",
			want:     IgnoreIP{Unusable: []string{"#", "office", "file:///etc/friends"}},
		},
		"setting with continuation lines": {
			text:     "ignoreip = 198.18.0.4 198.18.0.9,198.18.0.10,\n# old\n\n\tmx.example.net, 198.18.0.11\n",
			prefixes: "198.18.0.4/32 198.18.0.9/32 198.18.0.10/32 198.18.0.11/32",
			want:     IgnoreIP{Hosts: []string{"mx.example.net"}},
		},
		"setting with comments": {
			text:     "ignoreip=198.18.0.1 ; 198.18.0.2\n  198.18.0.3 # see wiki.example.net\n",
			prefixes: "198.18.0.1/32 198.18.0.3/32",
		},
		"setting saved on Windows": {
			text: encodeUTF16("IgnoreIP :\r\n  mx.example.net\r\n"),
			want: IgnoreIP{Hosts: []string{"mx.example.net"}},
		},
		"host bits and netmasks": {
			text:     "ignoreip = 198.18.1.7/24 198.18.2.7/255.255.255.0 2001:db8::7/48",
			prefixes: "198.18.1.0/24 198.18.2.0/24 2001:db8::/48",
		},
		"private ranges": {
			text: "ignoreip = localhost 127.0.0.1 10.0.0.0/8 172.16.0.0/12 fe80::/10 fc00::/7 " +
				"192.168.0.0/16 fd00::/64",
			prefixes: "192.168.0.0/16 fd00::/64",
			want:     IgnoreIP{LocalCount: 6},
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			list, err := ReadAllowlist(strings.NewReader(tt.text))
			if err != nil {
				t.Fatalf("ReadAllowlist: %v", err)
			}
			if got := formatPrefixes(list.Prefixes); got != tt.prefixes {
				t.Errorf("prefixes = %q, want %q", got, tt.prefixes)
			}
			if diff := cmp.Diff(&tt.want, list.IgnoreIP); diff != "" {
				t.Errorf("IgnoreIP mismatch (-want +got):\n%s", diff)
			}

			if _, err := Read(strings.NewReader(tt.text)); !errors.Is(err, errIgnoreIPInBlocklist) {
				t.Errorf("Read: %v, want %v", err, errIgnoreIPInBlocklist)
			}
		})
	}
}

func TestReadAllowlistRejectsInvalidIgnoreIP(t *testing.T) {
	for text, want := range map[string]string{
		"ignoreip = %(known/ignoreip)s 198.18.0.1":  "refers to another setting",
		"ignoreip = 198.18.0.1\n 198.18.0.300":      "line 2: invalid IP address",
		"ignoreip = 198.18.0.0/33":                  "invalid IP address",
		"ignoreip = 198.18.0.0/255.0.255.0":         "invalid IP address",
		"ignoreip = 198.18.0.1\nbantime = 1h":       "line 2",
		"ignoreip = 198.18.0.1\nmx.example.net":     "line 2", // only ignoreip may have host names
		"ignoreip =" + strings.Repeat(" a", 10_001): "more than 10000 names",
	} {
		_, err := ReadAllowlist(strings.NewReader(text))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("ReadAllowlist(%.60q): %v, want an error with %q", text, err, want)
		}
	}
}
