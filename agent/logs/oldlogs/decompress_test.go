package oldlogs

import (
	"errors"
	"io"
	"os/exec"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// compress compresses text with the named program. It skips the test if the program is not installed.
func compress(t *testing.T, program, text string) string {
	t.Helper()
	testenv.Require(t, testenv.Program(program))
	cmd := exec.Command(program, "-c", "-1")
	cmd.Stdin = strings.NewReader(text)
	out, err := cmd.Output()
	must(t, err)
	return string(out)
}

func forEachSupportedCompression(t *testing.T, test func(t *testing.T, c compression)) {
	for _, c := range compressions {
		if c.newDecoder != nil {
			t.Run(c.name, func(t *testing.T) { test(t, c) })
		}
	}
}

func TestReadDecompressesWithoutOtherPrograms(t *testing.T) {
	forEachSupportedCompression(t, func(t *testing.T, c compression) {
		text := logText(1, 2, 3)
		archive := compress(t, c.name, text)
		t.Setenv("PATH", "")

		// The content decides the format, whatever the file's name.
		for _, name := range []string{"log" + c.ext, "log.gz", "log"} {
			path := writeLog(t, t.TempDir(), name, archive)
			wantRead(t, Options{Files: []string{path}}, text)
		}

		// Concatenated archives are read from standard input.
		if c.name != "lzma" { // lzma files cannot be concatenated
			archive += archive
			text += text
		}
		wantRead(t, Options{Files: []string{"-"}, Opener: Opener{Stdin: strings.NewReader(archive)}}, text)
	})
}

func TestDecompressReportsTruncationAtEveryOffset(t *testing.T) {
	forEachSupportedCompression(t, func(t *testing.T, c compression) {
		archive := compress(t, c.name, logText(1, 2, 3))
		for n := 1; n < len(archive); n++ {
			text, err := Decompress(t.Context(), strings.NewReader(archive[:n]), "log"+c.ext)
			if err == nil {
				_, err = io.Copy(io.Discard, text)
			}
			if err == nil || errors.Is(err, io.ErrUnexpectedEOF) {
				t.Errorf("decompressing %d of %d bytes returned %v, want an error about the archive",
					n, len(archive), err)
			}
		}
	})
}
