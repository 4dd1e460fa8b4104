package mtaconf

import (
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// fakePostconf returns the path of a fake postconf that prints the given settings.
func fakePostconf(t *testing.T, main, master, own string) string {
	t.Helper()
	return fakeCommand(t, fmt.Sprintf(`case "$*" in
"-x -h multi_instance_directories") echo;;
-M) cat <<'END'
%s
END
;;
"-x -P") cat <<'END'
%s
END
;;
"-x "*) cat <<'END'
%s
END
;;
*) echo "asked $*" >&2; exit 1;;
esac`, master, own, main))
}

const (
	masterSMTPD      = "smtp       inet  n       -       y       -       -       smtpd\n"
	masterPostscreen = "smtp inet n - y - 1 postscreen\nsmtpd pass - - y - - smtpd\n"
	masterSubmission = "submission inet n - y - - smtpd -o syslog_name=postfix/submission\n"
)

func TestDNSBLsAreParsedFromPostfixConfig(t *testing.T) {
	zen := DNSBL{Name: "zen.example.net", Filter: "127.0.0.[2..11]"}
	bl := DNSBL{Name: "bl.example.net"}
	for _, c := range []struct {
		name, main, master, overrides string
		want                          []DNSBL
		threshold                     int
	}{
		{name: "nothing", master: masterSMTPD},
		{name: "each restriction", master: masterSMTPD,
			want: []DNSBL{zen, bl, {Name: "c.example.net"}, {Name: "d.example.net"}, {Name: "e.example.net"}, {Name: "f.example.net"}},
			main: `smtpd_client_restrictions = permit_mynetworks, reject_rbl_client zen.example.net=127.0.0.[2..11], Reject_RBL_Client	bl.example.net
smtpd_helo_restrictions = reject_rbl_client bl.example.net,reject_rbl_client c.example.net
smtpd_sender_restrictions = reject_rbl_client d.example.net permit
smtpd_relay_restrictions = permit_sasl_authenticated reject_rbl_client e.example.net
smtpd_data_restrictions = reject_rbl_client f.example.net
smtpd_recipient_restrictions =`},
		{name: "what refuses nobody, or by a name", master: masterSMTPD,
			main: "smtpd_client_restrictions = warn_if_reject reject_rbl_client a.example.net, permit_dnswl_client b.example.net, reject_rhsbl_client c.example.net, reject_rhsbl_sender d.example.net, permit_rhswl_client e.example.net, reject_rbl_client"},
		{name: "restriction classes", master: masterSMTPD, want: []DNSBL{zen, bl},
			main: `smtpd_restriction_classes = strict, warning odd
smtpd_recipient_restrictions = check_client_access hash:/etc/postfix/access, warn_if_reject warning
strict = reject_rbl_client zen.example.net=127.0.0.[2..11]
 warning = reject_rbl_client w.example.net
odd = reject_rbl_client bl.example.net reject_rbl_client $nothing reject_rbl_client zen`},
		{name: "for users only", master: masterSubmission, main: "smtpd_client_restrictions = reject_rbl_client bl.example.net\nsmtpd_restriction_classes = x\nx = reject_rbl_client bl.example.net"},
		{name: "settings of the service", master: "[::]:25 inet n - y - - smtpd\n" + masterSubmission, want: []DNSBL{zen},
			main:      "smtpd_client_restrictions = reject_rbl_client bl.example.net",
			overrides: "[::]:25/inet/smtpd_client_restrictions = reject_rbl_client,zen.example.net=127.0.0.[2..11]\nsubmission/inet/smtpd_client_restrictions = reject_rbl_client u.example.net"},
		{name: "postscreen that refuses", master: masterPostscreen + masterSubmission, threshold: 3,
			want: []DNSBL{{"zen.example.net", "127.0.0.[2..11]", 3}, {"bl.example.net", "", 2}, {"c.example.net", "", 1}, bl},
			main: `postscreen_dnsbl_action = enforce
postscreen_dnsbl_sites = zen.example.net=127.0.0.[2..11]*3, bl.example.net*2 c.example.net,
 wl.example.net=127.0.[0..255].[1..3]*-2
postscreen_dnsbl_threshold = 3
smtpd_client_restrictions = reject_rbl_client bl.example.net`},
		{name: "postscreen that only counts", master: masterPostscreen, want: []DNSBL{bl},
			main: "postscreen_dnsbl_action = ignore\npostscreen_dnsbl_sites = zen.example.net\npostscreen_dnsbl_threshold = 1\nsmtpd_client_restrictions = reject_rbl_client bl.example.net"},
		{name: "postscreen that is not used", master: masterSMTPD, main: "postscreen_dnsbl_action = drop\npostscreen_dnsbl_sites = zen.example.net\npostscreen_dnsbl_threshold = 1"},
		{name: "postscreen with a DNSWL", master: masterPostscreen, main: "postscreen_dnsbl_action = drop\npostscreen_dnsbl_sites = wl.example.net*-1\npostscreen_dnsbl_threshold = 1"},
		{name: "postscreen's own settings", master: masterPostscreen, want: []DNSBL{{"zen.example.net", "", 1}}, threshold: 1,
			main: "postscreen_dnsbl_action = ignore\npostscreen_dnsbl_sites = zen.example.net\npostscreen_dnsbl_threshold = 1", overrides: "smtp/inet/postscreen_dnsbl_action = drop"},
	} {
		main := strings.ReplaceAll(c.main, "\n wl.", " wl.") // postconf joins continuation lines
		s, err := RejectingDNSBLs(t.Context(), DiscoverOptions{Postconf: fakePostconf(t, main, c.master, c.overrides)})
		lists := s.Sites
		threshold := s.Threshold
		if err != nil || threshold != c.threshold || !slices.Equal(lists, c.want) {
			t.Errorf("%s:\ngot  %v, %d, %v\nwant %v, %d", c.name, lists, threshold, err, c.want, c.threshold)
		}
	}
}

func TestDNSBLQueryWithoutPostfixInstalled(t *testing.T) {
	s, err := RejectingDNSBLs(t.Context(), DiscoverOptions{Postconf: "no-such-postconf"})
	if s.Sites != nil || !errors.Is(err, exec.ErrNotFound) {
		t.Errorf("got %v, %v", s, err)
	}
}

func TestDNSBLSettingsReportIgnoredResultsAndCustomReplies(t *testing.T) {
	for _, c := range []struct {
		main                    string
		logsOnly, customReplies bool
	}{
		{"postscreen_dnsbl_action = ignore\npostscreen_dnsbl_sites = bl.example.net", true, false},
		{"postscreen_dnsbl_action = ignore", false, false},
		{"postscreen_dnsbl_action = DROP\npostscreen_dnsbl_sites = bl.example.net\nrbl_reply_maps = hash:/etc/postfix/replies", false, true},
	} {
		s, err := RejectingDNSBLs(t.Context(), DiscoverOptions{Postconf: fakePostconf(t, c.main, masterPostscreen, "")})
		if err != nil || s.PostscreenLogsOnly != c.logsOnly || s.CustomReplies != c.customReplies {
			t.Errorf("%q: got %+v, %v", c.main, s, err)
		}
	}
}
