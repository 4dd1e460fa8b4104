package mtaconf

import "testing"

func TestEximLogsArguments(t *testing.T) {
	for _, tt := range []struct {
		selector     string
		want, wantOK bool
	}{
		{"", false, true},
		{"+all_parents +pid", false, true},
		{"+pid+arguments", true, true},
		{"+pid \\\n  +all", true, true},
		{"+all -arguments", false, true},
		{"-arguments +all", true, true},
		{"MAIN_LOG_SELECTOR", false, false},
		{"MAIN_LOG_SELECTOR -all", false, true},
	} {
		exim := fakeCommand(t, "printf '%s\\n' 'log_selector = "+tt.selector+"'")
		got, ok := EximLogsArguments(t.Context(), DiscoverOptions{Exim: []string{exim}})
		if got != tt.want || ok != tt.wantOK {
			t.Errorf("log_selector = %q: got %t, %t; want %t, %t", tt.selector, got, ok, tt.want, tt.wantOK)
		}
	}
}
