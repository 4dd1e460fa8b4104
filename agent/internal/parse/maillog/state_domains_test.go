package maillog

import "testing"

func TestRecipientDomainDecidesAmbiguousRejections(t *testing.T) {
	const session = "smtpd[5]: 1b2c3d4e5f607182 smtp "
	invalid := func(to string) string {
		return session + `failed-command command="RCPT TO:<` + to + `>" result="550 Invalid recipient: <` + to + `>"`
	}
	denied := func(code, to string) string {
		reply := code + " <" + to + ">: Recipient address rejected: Access denied"
		return smtpdLine(1, "NOQUEUE: reject: RCPT from CLIENT: "+reply+"; from=<a@example.com> to=<"+to+"> proto=ESMTP helo=<pc>")
	}
	accepted := func(to string) string {
		return session + "envelope evpid=0a0b0c0d11223344 from=<a@example.com> to=<" + to + ">"
	}
	p := New(Options{Recipients: true})
	for i, c := range []struct {
		line string
		want Kind
	}{
		{session + "connected address=192.0.2.7 host=<unknown>", Connect},
		{invalid("x@club.example"), UnknownRecipient}, // no domain is known yet
		{denied("554 5.7.1", "x@example.org"), Other},
		{accepted("ines@Example.org"), Recipient},
		{invalid("x@club.example"), RelayDenied},
		{invalid("x@example.org"), UnknownRecipient},
		{denied("554 5.7.1", "x@example.org"), UnknownRecipient},
		{denied("450 4.7.1", "x@example.org"), Other},
		{session + "authentication user=ines result=ok", AuthSuccess},
		{accepted("friend@club.example"), Recipient},
		{denied("554 5.7.1", "x@club.example"), Other},
	} {
		var e Event
		p.Parse(timedLine{i, c.line}.bytes(), corpusRef, &e)
		if e.Kind != c.want {
			t.Errorf("line %d, %s: got %s, want %s", i, c.line, e.Kind, c.want)
		}
		saved := p.MarshalState()
		p = New(Options{Recipients: true})
		if err := p.RestoreState(saved); err != nil {
			t.Fatal(err)
		}
	}
}
