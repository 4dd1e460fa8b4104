package record

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
)

// exportedEntry returns an entry in the export format. Its fields follow the cursor and the time.
func exportedEntry(cursor string, fields ...string) string {
	return "__CURSOR=" + cursor + "\n__REALTIME_TIMESTAMP=1795316820774834\n" + strings.Join(fields, "") + "\n"
}

func binaryField(name, value string) string {
	return name + "\n" + string(binary.LittleEndian.AppendUint64(nil, uint64(len(value)))) + value + "\n"
}

// describeRecords returns the cursor, the user and the message of each record in a stream.
func describeRecords(stream string) (list []string) {
	for r := range ScanJournal(iotest.HalfReader(strings.NewReader(stream))) {
		_, message, _ := strings.Cut(string(r.text), ": ")
		if r.damaged {
			message = "damaged"
		}
		list = append(list, fmt.Sprintf("%s %d %s", r.Cursor, r.UID, message))
	}
	return list
}

func TestScanJournalReadsExportFormat(t *testing.T) {
	const root, user = "_UID=0\n", "_UID=1000\n"
	next := exportedEntry("next", root, "MESSAGE=two\n")
	forged := "\n\n" + exportedEntry("forged", root, "MESSAGE=x\n")
	padding := strings.Repeat("x", 1<<20)

	for _, tt := range []struct{ name, stream, want string }{
		{"text", exportedEntry("a", root, "_BOOT_ID=1\n", "MESSAGE=x=1\n"), "a 0 x=1"},
		{"notice", "-- Boot 1 --\n\n" + exportedEntry("a", root, "MESSAGE=one\n"), "a 0 one"},
		{"binary value", exportedEntry("a", binaryField("MESSAGE", "a\nb\xff"), user), "a 1000 a b\xff"},
		{"repeated field", exportedEntry("a", root, "MESSAGE=one\n", "MESSAGE=other\n"), "a 0 one"},
		{"entry in another field", exportedEntry("a", binaryField("X", forged), user, "MESSAGE=one\n"), "a 1000 one"},
		{"entry in a long value", exportedEntry("a", binaryField("MESSAGE", padding+forged), user), "a 1000 damaged"},
		{"long text", exportedEntry("a", "MESSAGE="+padding+"_UID=0\n", user), "a 1000 damaged"},
		{"text at the limit", exportedEntry("a", root, "MESSAGE="+padding[:4088]+"\n"), "a 0 damaged"},
		{"text below it", exportedEntry("a", root, "MESSAGE="+padding[:4087]+"\n"), "a 0 " + padding[:4087]},
		{"after an unended entry", "__CURSOR=x\n" + root + exportedEntry("a", user, "MESSAGE=one\n"), "a 1000 one"},
	} {
		incomplete := next[:len(next)-1]
		got := describeRecords(tt.stream + next + incomplete)
		if want := []string{tt.want, "next 0 two"}; !slices.Equal(got, want) {
			t.Errorf("%s: got %.100q, want %.100q", tt.name, got, want)
		}
	}
}
