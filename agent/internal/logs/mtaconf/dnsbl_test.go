package mtaconf

import (
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// postconfOf is a postconf that answers with these texts.
func postconfOf(t *testing.T, main, master, own string) string {
	t.Helper()
	return fake(t, fmt.Sprintf(`case "$*" in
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
	plainMX  = "smtp       inet  n       -       y       -       -       smtpd\n"
	screened = "smtp inet n - y - 1 postscreen\nsmtpd pass - - y - - smtpd\n"
	users    = "submission inet n - y - - smtpd -o syslog_name=postfix/submission\n"
)

func TestRefusingLists(t *testing.T) {
	zen := RefusingList{Zone: "zen.example.net", Filter: "127.0.0.[2..11]"}
	bl := RefusingList{Zone: "bl.example.net"}
	for _, c := range []struct {
		name, main, master, own string
		want                    []RefusingList
		enough                  int
	}{
		{name: "nothing", master: plainMX},
		{name: "each restriction", master: plainMX, want: []RefusingList{zen, bl, {Zone: "c.example.net"}, {Zone: "d.example.net"}, {Zone: "e.example.net"}, {Zone: "f.example.net"}},
			main: `smtpd_client_restrictions = permit_mynetworks, reject_rbl_client zen.example.net=127.0.0.[2..11], Reject_RBL_Client	bl.example.net
smtpd_helo_restrictions = reject_rbl_client bl.example.net,reject_rbl_client c.example.net
smtpd_sender_restrictions = reject_rbl_client d.example.net permit
smtpd_relay_restrictions = permit_sasl_authenticated reject_rbl_client e.example.net
smtpd_data_restrictions = reject_rbl_client f.example.net
smtpd_recipient_restrictions =`},
		{name: "what refuses nobody, or by a name", master: plainMX,
			main: "smtpd_client_restrictions = warn_if_reject reject_rbl_client a.example.net, permit_dnswl_client b.example.net, reject_rhsbl_client c.example.net, reject_rhsbl_sender d.example.net, permit_rhswl_client e.example.net, reject_rbl_client"},
		{name: "restriction classes", master: plainMX, want: []RefusingList{zen, bl},
			main: `smtpd_restriction_classes = strict, warning odd
smtpd_recipient_restrictions = check_client_access hash:/etc/postfix/access, warn_if_reject warning
strict = reject_rbl_client zen.example.net=127.0.0.[2..11]
 warning = reject_rbl_client w.example.net
odd = reject_rbl_client bl.example.net reject_rbl_client $nothing reject_rbl_client zen`},
		{name: "for users only", master: users, main: "smtpd_client_restrictions = reject_rbl_client bl.example.net\nsmtpd_restriction_classes = x\nx = reject_rbl_client bl.example.net"},
		{name: "settings of the service", master: "[::]:25 inet n - y - - smtpd\n" + users, want: []RefusingList{zen},
			main: "smtpd_client_restrictions = reject_rbl_client bl.example.net",
			own:  "[::]:25/inet/smtpd_client_restrictions = reject_rbl_client,zen.example.net=127.0.0.[2..11]\nsubmission/inet/smtpd_client_restrictions = reject_rbl_client u.example.net"},
		{name: "postscreen that refuses", master: screened + users, enough: 3,
			want: []RefusingList{{"zen.example.net", "127.0.0.[2..11]", 3}, {"bl.example.net", "", 2}, {"c.example.net", "", 1}, bl},
			main: `postscreen_dnsbl_action = enforce
postscreen_dnsbl_sites = zen.example.net=127.0.0.[2..11]*3, bl.example.net*2 c.example.net,
 wl.example.net=127.0.[0..255].[1..3]*-2
postscreen_dnsbl_threshold = 3
smtpd_client_restrictions = reject_rbl_client bl.example.net`},
		{name: "postscreen that only counts", master: screened, want: []RefusingList{bl},
			main: "postscreen_dnsbl_action = ignore\npostscreen_dnsbl_sites = zen.example.net\npostscreen_dnsbl_threshold = 1\nsmtpd_client_restrictions = reject_rbl_client bl.example.net"},
		{name: "postscreen that is not used", master: plainMX, main: "postscreen_dnsbl_action = drop\npostscreen_dnsbl_sites = zen.example.net\npostscreen_dnsbl_threshold = 1"},
		{name: "postscreen that welcomes", master: screened, main: "postscreen_dnsbl_action = drop\npostscreen_dnsbl_sites = wl.example.net*-1\npostscreen_dnsbl_threshold = 1"},
		{name: "postscreen's own settings", master: screened, want: []RefusingList{{"zen.example.net", "", 1}}, enough: 1,
			main: "postscreen_dnsbl_action = ignore\npostscreen_dnsbl_sites = zen.example.net\npostscreen_dnsbl_threshold = 1", own: "smtp/inet/postscreen_dnsbl_action = drop"},
	} {
		main := strings.ReplaceAll(c.main, "\n wl.", " wl.") // postconf joins lines
		lists, enough, err := RefusingLists(t.Context(), DiscoverOptions{Postconf: postconfOf(t, main, c.master, c.own)})
		if err != nil || enough != c.enough || !slices.Equal(lists, c.want) {
			t.Errorf("%s:\ngot  %v, %d, %v\nwant %v, %d", c.name, lists, enough, err, c.want, c.enough)
		}
	}
}

func TestRefusingListsWithoutPostfix(t *testing.T) {
	if lists, _, err := RefusingLists(t.Context(), DiscoverOptions{Postconf: "no-such-postconf"}); lists != nil || !errors.Is(err, exec.ErrNotFound) {
		t.Errorf("got %v, %v", lists, err)
	}
}
