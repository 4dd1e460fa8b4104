package maillog

import (
	"bytes"
	"os"
	"testing"
)

// A search would miss the sender of such a line. hostile.txt is omitted, because its clients imitate the other fields.
func TestSenderIsNotTakenForOtherField(t *testing.T) {
	checked := 0
	for _, path := range corpora {
		if path == "testdata/hostile.txt" {
			continue
		}
		corpus, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}

		p := New(Options{})
		for line := range bytes.Lines(corpus) {
			sender := p.Progress(line, corpusRef).Sender
			if len(sender) == 0 || contains(line, "\x1b") { // the sender of a line with colors is a copy
				continue
			}

			checked++
			end := cap(line) - cap(sender) + len(sender)
			if EndsInOtherField(line[:end]) {
				t.Errorf("the scan misses the sender %s in\n%s", sender, line)
			}
		}
	}
	if checked == 0 {
		t.Error("the samples have no sender")
	}
}

func TestEndsInOtherFieldKnowsDeliveriesAndLogins(t *testing.T) {
	for _, text := range []string{
		"postfix/lmtp[4]: 4F2A1B: to=<anna@",
		"dovecot: imap-login: Login: user=<",
		"1tPabc-000001-4X => anna <anna@",
		"1tPabc-000001-4X => ",
	} {
		if !EndsInOtherField([]byte(text)) {
			t.Errorf("EndsInOtherField(%q) = false, want true", text)
		}
	}
}
