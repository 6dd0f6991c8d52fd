package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Path expands ~/ to the home directory, which a shell does not do inside a file or after = or @.
// It rejects prefixes such as ~user and $HOME unless a file with that literal name exists. It also
// rejects ~/x if there is data under a directory literally named ~ and none under the home
// directory.
func Path(path string) (string, error) {
	first, rest, _ := strings.Cut(path, "/")
	if !strings.HasPrefix(first, "~") && !strings.HasPrefix(first, "$") {
		return path, nil
	}
	named := "." + string(filepath.Separator) + path
	if first != "~" {
		if holds(named) {
			return path, nil
		}
		return "", fmt.Errorf("%s is not expanded here: use the full path, ~/... for your home directory, or %s if that is the literal name", first, named)
	}
	home, err := os.UserHomeDir()
	if err != nil {
		return "", fmt.Errorf("cannot expand ~ because HOME is not set: use the full path, or %s for a directory named ~", named)
	}
	expanded := filepath.Join(home, rest)
	if holds(named) && !holds(expanded) {
		here, _ := os.Getwd()
		return "", fmt.Errorf("~ means your home directory, where %s is missing or empty, but a directory that is literally named ~ has data at %s: "+
			"move the data to the first path, or use %s to keep it where it is", expanded, filepath.Join(here, path), named)
	}
	return expanded, nil
}

// holds reports whether path is a file or a non-empty directory.
func holds(path string) bool {
	entries, err := os.ReadDir(path)
	if err == nil {
		return len(entries) > 0
	}
	_, err = os.Stat(path)
	return err == nil
}
