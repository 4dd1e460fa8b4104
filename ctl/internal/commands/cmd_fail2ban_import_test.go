package commands

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

// runFakeFail2banClient answers for a jail with one permanent ban. The jail "endless" repeats that ban forever.
func runFakeFail2banClient() {
	if slices.Contains(os.Args, "ignoreip") {
		fmt.Println("No IP address/network is ignored")
		return
	}

	const ban = "192.0.2.7 \t2026-01-01 00:00:00 + -1 = 9999-12-31 23:59:59\n"
	fmt.Print(ban)
	for slices.Contains(os.Args, "endless") {
		fmt.Print(strings.Repeat(ban, 1000)) // SIGPIPE ends the program
	}
}

func TestFail2banImportStopsReadingAtLimit(t *testing.T) {
	host := newTransferHost(t)

	got := runCommandLine(t, host.socket, "fail2ban import dovecot endless")

	if got.code == exitOK {
		t.Errorf("fail2ban import printed %q, want an error", got.stdout)
	}
	wantContains(t, "fail2ban import", got.stderr, "more than 1000000 entries")
	if text := host.export(t); text != "" {
		t.Errorf("the agent has the entries %q, want none", text)
	}
}

func TestParseJailBanFindsExpiry(t *testing.T) {
	// In Berlin, 02:00 to 03:00 on 2026-10-25 is first 00:00 to 01:00 UTC, and then 01:00 to 02:00 UTC.
	tests := map[string]struct {
		zone  string // Berlin by default
		times string
		now   string // in UTC
		want  string // in UTC, or "" for a permanent ban
	}{
		"winter":    {times: "2026-01-10 12:00:00 + 600 = 2026-01-10 12:10:00", want: "2026-01-10 11:10:00"},
		"permanent": {times: "2026-01-10 12:00:00 + -1 = 9999-12-31 23:59:59"},
		"centuries": {times: "2026-01-10 12:00:00 + 99999999999999999999 = 9999-12-31 23:59:59"},
		"across the start of summer time": {
			times: "2026-03-29 01:30:00 + 3600 = 2026-03-29 03:30:00", want: "2026-03-29 01:30:00",
		},
		"end in the first repeated hour": {
			times: "2026-10-25 01:30:00 + 3600 = 2026-10-25 02:30:00", want: "2026-10-25 00:30:00",
		},
		"end in the second repeated hour": {
			times: "2026-10-25 01:30:00 + 7200 = 2026-10-25 02:30:00", want: "2026-10-25 01:30:00",
		},
		"start in the first repeated hour": {
			times: "2026-10-25 02:30:00 + 86400 = 2026-10-26 01:30:01", want: "2026-10-26 00:30:00",
		},
		"start in the second repeated hour": {
			times: "2026-10-25 02:30:00 + 86400 = 2026-10-26 02:30:00", want: "2026-10-26 01:30:00",
		},
		"within the first repeated hour": {
			times: "2026-10-25 02:10:00 + 600 = 2026-10-25 02:20:00",
			now:   "2026-10-25 00:15:00",
			want:  "2026-10-25 00:20:00",
		},
		"within the second repeated hour": {
			times: "2026-10-25 02:10:00 + 600 = 2026-10-25 02:20:00",
			now:   "2026-10-25 01:15:00",
			want:  "2026-10-25 01:20:00",
		},
		"second repeated hour west of Greenwich": {
			zone:  "America/New_York",
			times: "2026-11-01 01:30:00 + 86400 = 2026-11-02 01:30:00",
			want:  "2026-11-02 06:30:00",
		},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			zone, err := time.LoadLocation(cmp.Or(tt.zone, "Europe/Berlin"))
			if err != nil {
				t.Fatal(err)
			}
			now, err := time.Parse(time.DateTime, cmp.Or(tt.now, "2026-12-01 00:00:00"))
			if err != nil {
				t.Fatal(err)
			}

			ban, err := parseJailBan("192.0.2.7 \t"+tt.times, zone, now)
			if err != nil {
				t.Fatalf("parseJailBan: %v", err)
			}
			got := ""
			if !ban.until.IsZero() {
				got = ban.until.UTC().Format(time.DateTime)
			}
			if got != tt.want {
				t.Errorf("expiry = %q, want %q", got, tt.want)
			}
		})
	}
}

// A ban seems to start in the future if fail2ban's time zone is ahead of the command's.
func TestImportedBanLastsAtMostItsDuration(t *testing.T) {
	start := fixedNow.Add(9 * time.Hour)
	ban := jailBan{id: "192.0.2.7", since: start, until: start.Add(time.Hour)}

	if got, want := ban.order(fixedNow).Until, fixedNow.Add(time.Hour); !got.Equal(want) {
		t.Errorf("expiry = %v, want %v", got, want)
	}
	if ban.isCurrent(fixedNow) {
		t.Error("isCurrent = true, want false")
	}
}
