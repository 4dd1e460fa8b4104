package maillog

import (
	"slices"
	"strings"
	"time"
)

// This file reads month names in other languages than English, as in "Mär 02 10:00:00". journalctl writes them in the
// locale of its caller.

// localizedMonths lists abbreviated month names, one language per line, starting with January. They come from
// strftime's %b in the GNU C library, without the trailing periods that some languages use.
const localizedMonths = `
Jan Feb Mär Apr Mai Jun Jul Aug Sep Okt Nov Dez
Jan Feb März Apr Mai Juni Juli Aug Sept Okt Nov Dez
Jän Feb Mär Apr Mai Jun Jul Aug Sep Okt Nov Dez
jan feb mrt apr mei jun jul aug sep okt nov dec
janv févr mars avril mai juin juil août sept oct nov déc
ene feb mar abr may jun jul ago sep oct nov dic
gen feb mar apr mag giu lug ago set ott nov dic
jan fev mar abr mai jun jul ago set out nov dez
Xan Feb Mar Abr Mai Xuñ Xul Ago Set Out Nov Dec
urt ots mar api mai eka uzt abu ira urr aza abe
sty lut mar kwi maj cze lip sie wrz paź lis gru
led úno bře dub kvě čen čec srp zář říj lis pro
jan feb mar apr máj jún júl aug sep okt nov dec
jan febr márc ápr máj jún júl aug szept okt nov dec
ian feb mar apr mai iun iul aug sep oct nov dec
sij velj ožu tra svi lip srp kol ruj lis stu pro
jan feb mar apr maj jun jul avg sep okt nov dec
Jan Feb Mar Apr Maj Jun Jul Aug Sep Okt Nov Dec
jan feb mars april mai juni juli aug sep okt nov des
jan feb mar apr maí jún júl ágú sep okt nóv des
tammi helmi maalis huhti touko kesä heinä elo syys loka marras joulu
jaan veebr märts apr mai juuni juuli aug sept okt nov dets
jan feb mar apr mai jūn jūl aug sep okt nov dec
saus vas kov bal geg birž liep rugp rugs spal lapkr gruod
Jan Shk Mar Pri Maj Qer Kor Gsh Sht Tet Nën Dhj
Oca Şub Mar Nis May Haz Tem Ağu Eyl Eki Kas Ara
Ιαν Φεβ Μαρ Απρ Μαΐ Ιουν Ιουλ Αυγ Σεπ Οκτ Νοε Δεκ
янв фев мар апр мая июн июл авг сен окт ноя дек
січ лют бер кві тра чер лип сер вер жов лис гру
яну фев мар апр май юни юли авг сеп окт ное дек
јан феб мар апр мај јун јул авг сеп окт нов дец
ינו פבר מרץ אפר מאי יונ יול אוג ספט אוק נוב דצמ
Jan Feb Mar Apr Mei Jun Jul Agu Sep Okt Nov Des
Jan Feb Mac Apr Mei Jun Jul Ogos Sep Okt Nov Dis
1月 2月 3月 4月 5月 6月 7月 8月 9月 10月 11月 12月
1월 2월 3월 4월 5월 6월 7월 8월 9월 10월 11월 12월
`

// monthsByName maps a name to the months that it can mean. For example, "lip" is June in Croatian and July in Polish.
var monthsByName = func() map[string][]time.Month {
	months := map[string][]time.Month{}
	for language := range strings.Lines(localizedMonths) {
		for i, name := range strings.Fields(language) {
			months[name] = append(months[name], time.Month(i+1))
		}
	}
	return months
}()

// parseLocalizedMonth returns the month for an abbreviated name in any supported language, or noMonth. If the name
// means different months in different languages, it returns the most recent one as of the reference time.
func parseLocalizedMonth(name []byte, ref time.Time) time.Month {
	candidates := monthsByName[string(trimSuffix(name, "."))]
	if candidates == nil {
		return noMonth
	}

	month := ref.AddDate(0, 0, 1).Month() // allow for a timestamp that is up to a day ahead of the reference time
	for !slices.Contains(candidates, month) {
		month--
		if month < time.January {
			month = time.December
		}
	}
	return month
}
