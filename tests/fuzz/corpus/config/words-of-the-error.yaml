machine:
  token: cluster.oper