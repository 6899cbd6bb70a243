import torch
from common import *


class Samples(torch.utils.data.Dataset):
    def __len__(self):
        return 100

    def __getitem__(self, n):
        return torch.tensor(crunch(n))


total = sum(int(batch.sum()) for batch in torch.utils.data.DataLoader(Samples(), batch_size=4, num_workers=4))
judge(total == sum(expected(n) for n in range(100)))
