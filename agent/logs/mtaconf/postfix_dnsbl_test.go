package mtaconf

import (
	"errors"
	"fmt"
	"os/exec"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// fakePostconf returns the path of a fake postconf that prints the given settings.
func fakePostconf(t *testing.T, main, master, overrides string) string {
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
esac`, master, overrides, main))
}

const (
	masterSMTPD      = "smtp       inet  n       -       y       -       -       smtpd\n"
	masterPostscreen = "smtp inet n - y - 1 postscreen\nsmtpd pass - - y - - smtpd\n"
	masterSubmission = "submission inet n - y - - smtpd -o syslog_name=postfix/submission\n"
)

func TestDNSBLsAreParsedFromPostfixConfig(t *testing.T) {
	zen := DNSBL{Name: "zen.example.net", Filter: "127.0.0.[2..11]"}
	bl := DNSBL{Name: "bl.example.net"}
	const listsZen = "postscreen_dnsbl_sites = zen.example.net\npostscreen_dnsbl_threshold = 1\n"

	tests := []struct {
		name, main, master, overrides string
		want                          []DNSBL
		threshold                     int
	}{
		{name: "nothing", master: masterSMTPD},
		{
			name:   "each restriction",
			master: masterSMTPD,
			main: "smtpd_client_restrictions = permit_mynetworks, reject_rbl_client zen.example.net=127.0.0.[2..11], " +
				"Reject_RBL_Client\tbl.example.net\n" +
				"smtpd_helo_restrictions = reject_rbl_client bl.example.net,reject_rbl_client c.example.net\n" +
				"smtpd_sender_restrictions = reject_rbl_client d.example.net permit\n" +
				"smtpd_relay_restrictions = permit_sasl_authenticated reject_rbl_client e.example.net\n" +
				"smtpd_data_restrictions = reject_rbl_client f.example.net\n" +
				"smtpd_recipient_restrictions =",
			want: []DNSBL{
				zen, bl,
				{Name: "c.example.net"}, {Name: "d.example.net"}, {Name: "e.example.net"}, {Name: "f.example.net"},
			},
		},
		{
			name:   "restrictions that reject no client, or reject by name",
			master: masterSMTPD,
			main: "smtpd_client_restrictions = warn_if_reject reject_rbl_client a.example.net, " +
				"permit_dnswl_client b.example.net, reject_rhsbl_client c.example.net, " +
				"reject_rhsbl_sender d.example.net, permit_rhswl_client e.example.net, reject_rbl_client",
		},
		{
			name:   "restriction classes",
			master: masterSMTPD,
			main: "smtpd_restriction_classes = strict, warning odd\n" +
				"smtpd_recipient_restrictions = check_client_access hash:/etc/postfix/access, " +
				"warn_if_reject warning\n" +
				"strict = reject_rbl_client zen.example.net=127.0.0.[2..11]\n" +
				" warning = reject_rbl_client w.example.net\n" +
				"odd = reject_rbl_client bl.example.net reject_rbl_client $nothing reject_rbl_client zen",
			want: []DNSBL{zen, bl},
		},
		{
			name:   "for users only",
			master: masterSubmission,
			main: "smtpd_client_restrictions = reject_rbl_client bl.example.net\n" +
				"smtpd_restriction_classes = x\n" +
				"x = reject_rbl_client bl.example.net",
		},
		{
			name:   "settings of the service",
			master: "[::]:25 inet n - y - - smtpd\n" + masterSubmission,
			main:   "smtpd_client_restrictions = reject_rbl_client bl.example.net",
			overrides: "[::]:25/inet/smtpd_client_restrictions = reject_rbl_client,zen.example.net=127.0.0.[2..11]\n" +
				"submission/inet/smtpd_client_restrictions = reject_rbl_client u.example.net",
			want: []DNSBL{zen},
		},
		{
			name:   "postscreen that rejects",
			master: masterPostscreen + masterSubmission,
			main: "postscreen_dnsbl_action = enforce\n" +
				"postscreen_dnsbl_sites = zen.example.net=127.0.0.[2..11]*3, bl.example.net*2 c.example.net, " +
				"wl.example.net=127.0.[0..255].[1..3]*-2\n" +
				"postscreen_dnsbl_threshold = 3\n" +
				"smtpd_client_restrictions = reject_rbl_client bl.example.net",
			want: []DNSBL{
				{Name: "zen.example.net", Filter: "127.0.0.[2..11]", Weight: 3},
				{Name: "bl.example.net", Weight: 2},
				{Name: "c.example.net", Weight: 1},
				bl,
			},
			threshold: 3,
		},
		{
			name:   "postscreen that only counts",
			master: masterPostscreen,
			main: "postscreen_dnsbl_action = ignore\n" + listsZen +
				"smtpd_client_restrictions = reject_rbl_client bl.example.net",
			want: []DNSBL{bl},
		},
		{
			name:   "postscreen that is not used",
			master: masterSMTPD,
			main:   "postscreen_dnsbl_action = drop\n" + listsZen,
		},
		{
			name:   "postscreen with a DNSWL",
			master: masterPostscreen,
			main: "postscreen_dnsbl_action = drop\n" +
				"postscreen_dnsbl_sites = wl.example.net*-1\n" +
				"postscreen_dnsbl_threshold = 1",
		},
		{
			name:      "postscreen's own settings",
			master:    masterPostscreen,
			main:      "postscreen_dnsbl_action = ignore\n" + listsZen,
			overrides: "smtp/inet/postscreen_dnsbl_action = drop",
			want:      []DNSBL{{Name: "zen.example.net", Weight: 1}},
			threshold: 1,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			opts := DiscoverOptions{Postconf: fakePostconf(t, tt.main, tt.master, tt.overrides)}
			got, err := RejectingDNSBLs(t.Context(), opts)
			must(t, err)

			if diff := cmp.Diff(tt.want, got.Sites); diff != "" {
				t.Errorf("Sites mismatch (-want +got):\n%s", diff)
			}
			if got.Threshold != tt.threshold {
				t.Errorf("Threshold = %d, want %d", got.Threshold, tt.threshold)
			}
		})
	}
}

func TestDNSBLQueryWithoutPostfixInstalled(t *testing.T) {
	s, err := RejectingDNSBLs(t.Context(), DiscoverOptions{Postconf: "no-such-postconf"})
	if s.Sites != nil || !errors.Is(err, exec.ErrNotFound) {
		t.Errorf("RejectingDNSBLs = %+v, %v; want no sites and exec.ErrNotFound", s, err)
	}
}

func TestDNSBLSettingsReportIgnoredResultsAndCustomReplies(t *testing.T) {
	const sites = "postscreen_dnsbl_sites = bl.example.net\n"
	for _, tt := range []struct {
		main                    string
		logsOnly, customReplies bool
	}{
		{main: sites + "postscreen_dnsbl_action = ignore", logsOnly: true},
		{main: "postscreen_dnsbl_action = ignore"},
		{
			main:          sites + "postscreen_dnsbl_action = DROP\nrbl_reply_maps = hash:/etc/postfix/replies",
			customReplies: true,
		},
	} {
		opts := DiscoverOptions{Postconf: fakePostconf(t, tt.main, masterPostscreen, "")}
		got, err := RejectingDNSBLs(t.Context(), opts)
		must(t, err)

		if got.PostscreenLogsOnly != tt.logsOnly {
			t.Errorf("%q: PostscreenLogsOnly = %v, want %v", tt.main, got.PostscreenLogsOnly, tt.logsOnly)
		}
		if got.CustomReplies != tt.customReplies {
			t.Errorf("%q: CustomReplies = %v, want %v", tt.main, got.CustomReplies, tt.customReplies)
		}
	}
}
