package listfile

import (
	"runtime"
	"strings"
	"testing"
)

func TestSpreadsheetsAreRead(t *testing.T) {
	wantPrefixes(t, Read, map[string]string{
		"Blocked senders\r\n\r\nip,reason\r\n$A,spam\r\n":            "$A",
		"Blocked senders,,\n,,\nExported 2026-12-01,by Anna\nip\n$A": "$A",
		"Blocked senders\n$A\n$B":                                    "$A $B",
		"\"Blocked senders, December\";;\n$A;spam":                   "$A",
		"sep=;\nip;reason, in short\n$A;spam":                        "$A",
		"\ufeffsep=,\r\n$A,spam":                                     "$A",
		"sep=\t\ndate\tip\n2026-12-01\t$A":                           "$A",

		"date,reason,ip\n2026-12-01,spam,$A\n2026-12-02,,$B": "$A $B",
		"Datum;IP-Adresse;Grund\n;$A;Spam":                   "$A",
		"note\tSource IP\nspam\t$A\n\t$B":                    "$A $B",
		"No.,Address,Client IP\n1,a@example.net,$A":          "$A",
		",ip,reason\n,$A,spam":                               "$A",
		"| date | ip |\n|---|---|\n| May | $A |":             "$A",
		"reason,ip\n\"seen by $B, twice\",$A":                "$A",

		// Actions apply in any column.
		"action,ip\nblock,$A\nallow,$B":          "$A",
		"date,ip,action\nMay,$A,deny\nMay,$B,OK": "$A",
		"whitelisted,ip\nno,$A\nyes,$B":          "$A",
		"list,ip\nreject,$A\nallow,$B":           "$A",
		"date,allowed_ip\nMay,$A":                "",
	})
}

func TestAmbiguousSpreadsheetsAreErrors(t *testing.T) {
	wantErrors(t, map[string]string{
		"date,from,to\nMay,$A,$B":           "line 2: the IP address is not at the start of the line",
		"May,spam,$A":                       "line 1: the IP address is not at the start of the line",
		"date,src_ip,dst_ip\nMay,$A,$B":     `line 2: the columns "src_ip" and "dst_ip" both hold IP addresses`,
		"date,ip,mx\nMay,$A,\nMay,$B,$C":    `line 3: the columns "ip" and "mx" both hold IP addresses`,
		"address,server\nx,$A":              "line 2: ",
		"date,address,mx\nMay,a@x.org,$A":   `line 2: the IP addresses are in the column "mx"`,
		"date,ip\nMay,$A\nMay,192.0.2.300":  "line 3: ",
		"date,ip\nMay,$A\nTotal,":           `line 3: "" is not one IP address`,
		"action,ip\n,$A":                    `line 2: column "action" is empty`,
		"date,ip,mask\nMay,192.0.2.0,24":    "line 2: ambiguous line",
		"Never block these\n$A":             `line 1: "Never block these" suggests`,
		"Service unavailable":               "line 1: ",
		"<html>\n$A":                        "line 1: ",
		"mail.example.net\n$A":              "line 1: ",
		"spammer REJECT\n$A REJECT":         "line 1: ",
		"host,exempt\n$A,yes":               "line 1: ",
		"Blocked senders\n$A\nMore of them": "line 3: ",
	})
}

func TestSkippedTitleIsReturned(t *testing.T) {
	longest := strings.Repeat("ä", reportedTitleLen)
	for start, want := range map[string]string{
		"# Senders\nsep=,\nip,reason":         "",
		"Senders of 31.12.2026, 10:00:00\nip": "Senders of 31.12.2026, 10:00:00",
		"Senders: 31.12.2026 10:00:00":        "Senders: 31.12.2026 10:00:00",
		"Senders,,\nby Anna\nip,reason":       "Senders\nby Anna",
		"l92.0.2":                             "l92.0.2",
		"l92.0.2.7\nip":                       "l92.0.2.7",
		"Updated:10:30":                       "Updated:10:30",
		"Stand:10:30:00":                      "Stand:10:30:00",
		"Export.2026.12.31":                   "Export.2026.12.31",
		longest + " and more":                 longest,
		longest + ",,,":                       longest,
	} {
		text := start + "\n192.0.2.8\n"
		if got := mustRead(t, text).Title; got != want {
			t.Errorf("Read(%q) has the title %q, want %q", text, got, want)
		}
	}
}

func TestMistypedFirstEntryIsAnError(t *testing.T) {
	wantErrors(t, map[string]string{
		"l92.0.2.7\n$A":             "line 1: ",
		"I92.0.2.0/24 spam\n$A":     "line 1: ",
		"\"x192.0.2.7\"\n$A":        "line 1: ",
		"z001:db8:0:0:0:0:0:7\n$A":  "line 1: ",
		"z001:db8::7\n$A":           "line 1: ",
		"l92.0.2.7,bad ip\n$A,spam": "line 2: ",
	})
}

func TestOverlongTitleIsAnError(t *testing.T) {
	wantErrors(t, map[string]string{strings.Repeat("a", maxTitleLen+1) + "\nip\n$A": "line 1: "})
}

func TestHugeLineTakesLittleMemory(t *testing.T) {
	for _, tt := range []struct{ start, repeated, end string }{
		{"", "a,", ""},
		{"", "a ", ""},
		{"", "a|", ""},
		{"ip,", "a,", ""},
		{"add ", "a ", ""},
		{"192.0.2.7,", "a,", ""},
		{"192.0.2.7\n", "a,", ""},
		{"", "\t\t", "date\tip\nMay"},
		{"date\tip\n", "\t\t", "May"},
	} {
		text := tt.start + strings.Repeat(tt.repeated, 1<<19) + tt.end

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := Read(strings.NewReader(text))
		runtime.ReadMemStats(&after)

		if err == nil {
			t.Errorf("Read(%.20q...) succeeded, want an error", text)
		}
		if got, limit := after.TotalAlloc-before.TotalAlloc, uint64(6*len(text)); got > limit {
			t.Errorf("Read(%.20q...) allocated %d bytes, want at most %d", text, got, limit)
		}
	}
}
