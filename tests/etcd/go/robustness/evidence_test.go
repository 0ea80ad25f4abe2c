package robustness

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/anishathalye/porcupine"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

// saveEvidence keeps the history of a failed run, because its timing cannot be replayed from a seed.
func saveEvidence(t *testing.T, reports []report.ClientReport, result validate.RobustnessResult) {
	directory, err := os.MkdirTemp("", "kvstore-robustness-")
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("the history is in %s", directory)

	text, err := json.Marshal(reports)
	if err == nil {
		err = os.WriteFile(filepath.Join(directory, "clients.json"), text, 0o600)
	}
	if linearization := result.Linearization; err == nil && linearization.Status == validate.Failure {
		err = porcupine.VisualizePath(linearization.Model, linearization.Info, filepath.Join(directory, "history.html"))
	}
	if err != nil {
		t.Error(err)
	}
}
