import optuna
from common import *

optuna.logging.set_verbosity(optuna.logging.WARNING)


def objective(trial):
    n = trial.suggest_int("n", 0, 50)
    return crunch(n)


study = optuna.create_study()
study.optimize(objective, n_trials=70, n_jobs=6)
judge(all(trial.value == expected(trial.params["n"]) for trial in study.trials))
