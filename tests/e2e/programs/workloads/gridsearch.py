from common import SCALE
from sklearn.datasets import load_digits
from sklearn.model_selection import GridSearchCV
from sklearn.svm import SVC

X, y = load_digits(return_X_y=True)
grid = {"C": [0.3, 1, 2, 3, 5, 10, 20, 30, 50, 100] * SCALE, "gamma": [1e-4, 1e-3, 3e-3, 1e-2]}
search = GridSearchCV(SVC(), grid, cv=15, n_jobs=6).fit(X, y)
print(search.best_params_, round(search.best_score_, 6))
print("GOOD" if search.best_params_["gamma"] == 1e-3 and search.best_score_ > 0.97 else "BAD")
