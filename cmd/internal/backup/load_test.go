package backup

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestLoadReadsAFileByItsName(t *testing.T) {
	file, _, header := saved(t, 100)
	if got, err := Load(t.Context(), tempFile(t, file), nil, ignoreState); err != nil || got.Header != header || got.Bytes != 100 {
		t.Errorf("got %+v, %v", got, err)
	}
	if _, err := Load(t.Context(), filepath.Join(t.TempDir(), "missing"), nil, ignoreState); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing file: %v", err)
	}
	corrupt := tempFile(t, []byte(corruptFile(t)))
	_, err := Load(t.Context(), corrupt, nil, func(r io.Reader) error {
		_, err := io.ReadAll(r)
		return fmt.Errorf("decode: %w", err)
	})
	wantError(t, err, corrupt+": corrupt at byte")
	_, err = Load(t.Context(), t.TempDir(), nil, ignoreState)
	wantError(t, err, "no verified backup")
	_, err = Load(t.Context(), "ftp://backups", nil, ignoreState)
	wantError(t, err, "expected a path or s3://")
}

func TestLoadSuggestsAnOlderBackupOnlyIfTheNewestIsCorrupt(t *testing.T) {
	const suggestion = "the backup before it is"
	dir := t.TempDir()
	load := func(want string, suggests bool) {
		t.Helper()
		_, err := Load(t.Context(), dir, nil, func(io.Reader) error { return errors.New("disk full") })
		if wantError(t, err, want); strings.Contains(fmt.Sprint(err), suggestion) != suggests {
			t.Errorf("got %v; want a suggestion: %v", err, suggests)
		}
	}
	newest := entry{Series{"a", 0}, time.Now(), 2, true}
	plant(t, dir, newest)
	load(ErrNotASnapshot.Error(), false)
	plant(t, dir, entry{Series{"a", 0}, time.Now(), 1, true})
	load(ErrNotASnapshot.Error(), true)
	file, _, _ := saved(t, 100)
	must(t, os.WriteFile(filepath.Join(dir, newest.name()), file, 0o600))
	load("disk full", false)
}

func TestLoadReadsAnObjectWithoutThePermissionToList(t *testing.T) {
	m := newMemoryS3()
	m.objects["saved.snap"], _, _ = saved(t, 100)
	m.objects["folder"] = nil
	env := variablesFor(serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("list-type") {
			s3Error(w, http.StatusForbidden, "AccessDenied")
			return
		}
		m.ServeHTTP(w, r)
	}))
	_, err := Load(t.Context(), "s3://backups/saved.snap", env.get, ignoreState)
	must(t, err)
	for _, source := range []string{"s3://backups", "s3://backups/missing", "s3://backups/folder"} {
		_, err = Load(t.Context(), source, env.get, ignoreState)
		wantError(t, err, "(AccessDenied)")
	}
}

func TestLoadPrefersThePrefixToAnObjectOfTheSameName(t *testing.T) {
	m := newMemoryS3()
	m.objects["prod"], _, _ = saved(t, 100)
	env := variablesFor(serve(t, m.ServeHTTP))
	must(t, backUp(t.Context(), NewStore(Location{"backups", "prod"}, env.get), "scheduled"))
	var state bytes.Buffer
	_, err := Load(t.Context(), "s3://backups/prod", env.get, func(r io.Reader) error { _, err := state.ReadFrom(r); return err })
	if err != nil || state.String() != "scheduled" {
		t.Errorf("got %.20q, %v", state.String(), err)
	}
}

func TestParseLocationRefusesWhatItWouldMisread(t *testing.T) {
	for text, want := range map[string]Location{
		"/var/backups/":      {"", "/var/backups/"},
		"s3://backups":       {"backups", ""},
		"s3://backups//a/b/": {"backups", "a/b"},
	} {
		if got, err := ParseLocation(text); err != nil || got != want {
			t.Errorf("%s: got %+v, %v", text, got, err)
		}
	}
	for text, want := range map[string]string{
		"https://backups/a":                  "AWS_ENDPOINT_URL",
		"s3:/backups":                        "expected a path",
		"s3://id:" + secretKey + "@backups":  "without credentials",
		"s3://backups/a?secret=" + secretKey: "without credentials",
		"s3://b":                             `bucket "b"`,
	} {
		_, err := ParseLocation(text)
		if wantError(t, err, want); strings.Contains(fmt.Sprint(err), secretKey) {
			t.Errorf("the error has the secret: %v", err)
		}
	}
}
