//go:build linux

package e2e

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// buildImage returns the image of a root with one program, whose file and directory have the given mode.
func buildImage(t *testing.T, mode os.FileMode) []byte {
	t.Helper()
	requirePackaging(t)
	root := t.TempDir()
	archive := filepath.Join(t.TempDir(), "image.tar")
	if err := errors.Join(os.Mkdir(root+"/bin", mode), os.WriteFile(root+"/bin/program", []byte("code"), mode)); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("go", "-C", "../tools", "run", "./image", "1.2.3", "arm64", root, archive)
	cmd.Env = append(os.Environ(), "SOURCE_DATE_EPOCH=1000")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return []byte(readFile(t, archive))
}

// unpackTar returns the contents of an archive by name, and a description of each member.
func unpackTar(t *testing.T, archive []byte) (contents map[string][]byte, members []string) {
	t.Helper()
	contents = map[string][]byte{}
	for r := tar.NewReader(bytes.NewReader(archive)); ; {
		h, err := r.Next()
		if err == io.EOF {
			return contents, members
		}
		if err == nil {
			contents[h.Name], err = io.ReadAll(r)
		}
		if err != nil {
			t.Fatal(err)
		}
		members = append(members, fmt.Sprintf("%s %s %d:%d %d", h.Name, h.FileInfo().Mode(), h.Uid, h.Gid, h.ModTime.Unix()))
	}
}

func TestImageIsReproducibleOCILayout(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	archive := buildImage(t, 0o755)
	if !bytes.Equal(archive, buildImage(t, 0o700)) {
		t.Error("two builds differ")
	}
	files, _ := unpackTar(t, archive)
	decode := func(name string, v any) {
		t.Helper()
		if err := json.Unmarshal(files[name], v); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
	}
	type descriptor struct {
		MediaType, Digest string
		Size              int
	}
	// resolve checks that a list has one descriptor that matches its blob, and returns the blob's name.
	resolve := func(mediaType string, list ...descriptor) string {
		t.Helper()
		if len(list) != 1 {
			t.Fatalf("descriptors of type %s: %+v", mediaType, list)
		}
		name := "blobs/" + strings.Replace(list[0].Digest, ":", "/", 1)
		want := descriptor{"application/vnd.oci.image." + mediaType, fmt.Sprintf("sha256:%x", sha256.Sum256(files[name])), len(files[name])}
		if list[0] != want {
			t.Fatalf("got %+v, want %+v", list[0], want)
		}
		return name
	}
	var layout struct{ ImageLayoutVersion string }
	decode("oci-layout", &layout)
	if layout.ImageLayoutVersion != "1.0.0" {
		t.Errorf("oci-layout: %+v", layout)
	}
	var index struct{ Manifests []descriptor }
	decode("index.json", &index)
	var manifest struct {
		Config descriptor
		Layers []descriptor
	}
	decode(resolve("manifest.v1+json", index.Manifests...), &manifest)
	configName := resolve("config.v1+json", manifest.Config)
	layerName := resolve("layer.v1.tar", manifest.Layers...)

	var config struct {
		OS, Architecture string
		RootFS           struct {
			DiffIDs []string `json:"diff_ids"`
		}
	}
	decode(configName, &config)
	if config.OS != "linux" || config.Architecture != "arm64" || !slices.Equal(config.RootFS.DiffIDs, []string{manifest.Layers[0].Digest}) {
		t.Errorf("config: %s", files[configName])
	}
	var docker []struct {
		Config           string
		Layers, RepoTags []string
	}
	decode("manifest.json", &docker)
	if got, want := fmt.Sprint(docker), fmt.Sprintf("[{%s [%s] [localhost/mxshield:latest]}]", configName, layerName); got != want {
		t.Errorf("manifest.json: got %s, want %s", got, want)
	}
	contents, members := unpackTar(t, files[layerName])
	want := []string{"bin/ drwxr-xr-x 0:0 1000", "bin/program -rwxr-xr-x 0:0 1000"}
	if !slices.Equal(members, want) || string(contents["bin/program"]) != "code" {
		t.Errorf("layer: got %q with %q, want %q", members, contents, want)
	}
}

func TestManualShowsComposeExample(t *testing.T) {
	var example strings.Builder
	for line := range strings.Lines(readFile(t, "../package/compose.yaml")) {
		if !strings.HasPrefix(line, "#") {
			example.WriteString("    " + line)
		}
	}
	if !strings.Contains(readFile(t, "../../ctl/manual/containers.md"), example.String()) {
		t.Errorf("containers.md does not contain compose.yaml:\n%s", &example)
	}
}
