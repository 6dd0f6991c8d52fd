package decreegorm

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// Go raises an application's dependencies to the versions in our go.mod, even if the application
// imports only the client. The behaviour of this package is tested in cmd/internal/tests/orm/goapp.
func TestModuleDoesNotUpgradeAnApplicationsGORM(t *testing.T) {
	mod, err := os.ReadFile("../../../go.mod")
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(mod), "gorm.io/gorm v1.25.0") {
		t.Error("go.mod must require GORM v1.25.0, the oldest supported version")
	}
	if found := regexp.MustCompile(`(?m)gorm\.io/driver/.*|github\.com/chromedp/.*|^replace\b.*`).Find(mod); found != nil {
		t.Errorf("go.mod has %q, which belongs in a nested module", found)
	}
}
